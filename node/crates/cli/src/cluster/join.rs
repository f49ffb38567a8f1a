//! Reads the ticket of `fnode start --join` from a terminal, standard input, a file, or the argument itself.
//! `start.rs` uses it.
//!
//! Every user of a machine can read the arguments of every process. A ticket that was given as an argument is
//! therefore moved to standard input, and the program starts itself again without it.

use std::ffi::OsString;
use std::io::{self, BufRead, IsTerminal as _, Read as _, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use proto::cluster::ticket::{Ticket, TicketError};

use crate::output::say;
use client::error::{ClientError, plain};
use client::text_file;

/// Maximum size of the text with a ticket, in bytes.
const TEXT_MAX: u64 = 64 << 10;

/// Reads the ticket of `--join`. `None` means that the option has no value.
///
/// This function does not return if the value is the ticket itself. The program then starts again without the ticket
/// in its arguments.
pub fn read_ticket(given: Option<&str>) -> Result<Ticket, ClientError> {
    let text = match given {
        None if io::stdin().is_terminal() => return ask(io::stdin().lock()),
        None | Some("-") => {
            let mut bytes = Vec::new();
            io::stdin().lock().take(TEXT_MAX).read_to_end(&mut bytes).map_err(unreadable_input)?;
            text_file::decode(Path::new("standard input"), &bytes)?
        }
        Some(place) if place.trim().to_ascii_lowercase().starts_with("fnode1") && !Path::new(place).exists() => {
            return Err(restart_without(place, &usable(place)?));
        }
        Some(place) => {
            text_file::read(Path::new(place), TEXT_MAX, "use a file with a ticket, or - for standard input")?
        }
    };
    // In the file of a pool's machine, the variables of the pool follow.
    usable(text.split_once("\nexport ").map_or(&text, |(ticket, _)| ticket))
}

fn unreadable_input(source: io::Error) -> ClientError {
    let remedy = "write the output of fnode invite to standard input";
    ClientError::File { verb: "read", path: "standard input".into(), source, remedy }
}

/// Parses the ticket and checks that it has not expired.
fn usable(text: &str) -> Result<Ticket, ClientError> {
    let refuse = |error: TicketError| ClientError::Start(format!("cannot join: {error}"));
    let ticket: Ticket = text.parse().map_err(refuse)?;
    ticket.check_not_expired(crate::output::time::now_unix_ms()).map_err(refuse)?;
    Ok(ticket)
}

/// Asks for the ticket on the terminal. A ticket that was copied from an e-mail can have several lines.
fn ask(mut input: impl BufRead) -> Result<Ticket, ClientError> {
    say("Paste the ticket that fnode invite printed on a member, then press Enter:");
    let mut text = String::new();
    loop {
        let before = text.trim().len();
        input.by_ref().take(TEXT_MAX).read_line(&mut text).map_err(unreadable_input)?;
        let has_more = text.trim().len() > before && text.len() as u64 <= TEXT_MAX;
        if has_more && matches!(text.parse::<Ticket>(), Err(TicketError::Torn)) {
            say("The ticket is not complete. Paste the rest, or press Enter to give up:");
            continue;
        }
        return usable(&text);
    }
}

/// Starts this program again with `ticket` on standard input instead of in its arguments. Returns only if that fails.
fn restart_without(argument: &str, ticket: &Ticket) -> ClientError {
    say("fnode: other users of this machine could read the ticket; \
         next time use --join without it, and paste it when asked");
    let restart = || -> io::Result<()> {
        let text = ticket.to_text().map_err(io::Error::other)?;
        let (input, mut output) = io::pipe()?;
        // A ticket is shorter than the buffer of a pipe, so this does not block.
        output.write_all(text.as_bytes())?;
        drop(output);
        let mut args = std::env::args_os();
        let name = args.next().unwrap_or_default();
        let mut command = Command::new(std::env::current_exe()?);
        command.arg0(name).args(args.map(|arg| without(arg, argument))).stdin(input);
        Err(command.exec())
    };
    let why = restart().map_or_else(|error| plain(&error), |()| "the program did not restart".to_owned());
    let remedy = "put the ticket into a file, or write it to standard input with --join -";
    ClientError::Start(format!("cannot remove the ticket from the arguments: {why}; {remedy}"))
}

/// The argument `arg`, with `-` instead of the ticket.
fn without(arg: OsString, ticket: &str) -> OsString {
    match arg.to_str() {
        Some(text) if text == ticket => "-".into(),
        Some(text) if text.strip_prefix("--join=") == Some(ticket) => "--join=-".into(),
        _ => arg,
    }
}

#[cfg(test)]
mod tests {
    use proto::ClusterId;
    use proto::cluster::ticket::Secret;

    use super::*;

    fn ticket() -> Ticket {
        Ticket {
            cluster: ClusterId([7; 16]),
            cluster_name: "lab".to_owned(),
            secret: Secret { number: 1, key: [9; 32] },
            addrs: vec!["/ip4/10.0.0.1/tcp/4680".to_owned()],
            expires_unix_ms: u64::MAX,
        }
    }

    #[test]
    fn an_invalid_ticket_is_refused_in_one_line() {
        let refuse = |text: &str| read_ticket(Some(text)).expect_err("refused").to_string();
        assert!(refuse("fnode1torn").starts_with("cannot join: the ticket is torn"));
        assert!(
            refuse("/no/such/file").starts_with("cannot read /no/such/file: no such file or directory; use a file")
        );
    }

    #[test]
    fn a_pasted_ticket_may_have_several_lines() {
        let text = ticket().to_text().unwrap();
        let (first, rest) = text.split_at(40);
        assert_eq!(ask(format!("{text}\nignored").as_bytes()).unwrap(), ticket());
        assert_eq!(ask(format!("{first}\n{rest}\n").as_bytes()).unwrap(), ticket());
        let refuse = |text: &str| ask(text.as_bytes()).expect_err("refused").to_string();
        assert!(refuse(&format!("{first}\n\n{rest}\n")).starts_with("cannot join: the ticket is torn"));
        assert!(refuse("hello\n").starts_with("cannot join: this is not a ticket"));
        assert!(refuse("").starts_with("cannot join: this is not a ticket"));
    }

    #[test]
    fn only_the_ticket_is_removed_from_the_arguments() {
        let changed = |arg: &str| without(arg.into(), "fnode1abc").into_string().unwrap();
        assert_eq!(
            ["fnode1abc", "--join=fnode1abc", "--name", "fnode1abcd"].map(changed),
            ["-", "--join=-", "--name", "fnode1abcd"]
        );
    }
}
