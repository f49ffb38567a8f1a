//! `fnode booking`: adds, lists and removes bookings of nodes, with times in the zone of the user.

use api::levers::{BookingDetails, BookingList, BookingRequest};
use api::text::moment::{WallClock, WholeDay};
use comfy_table::Cell;

use crate::args::{BookingArgs, BookingCommand};
use crate::exit::Exit;
use crate::output::time::now_unix_ms;
use crate::output::{Printer, print_done, table};
use client::error::ClientError;
use client::{Client, segment};

/// Maximum number of jobs in the way that are named for each booking.
const NAMED_MAX: usize = 20;

pub(crate) async fn booking(mut client: Client, command: BookingCommand, output: Printer) -> Result<Exit, ClientError> {
    match command {
        BookingCommand::Add(args) => {
            let clock = clock(args.timezone.as_deref(), args.from.is_some() || args.until.is_some())?;
            let added: BookingDetails = client.post("/bookings", &request(*args, &clock)?).await?;
            output.finish(&added, |added| {
                let [from, until] = [added.from_unix_ms, added.until_unix_ms].map(|time| clock.show(time));
                let whose = format!("booking {} reserves {} for {}", added.name, nodes(added), added.holder());
                format!("{whose} from {from} until {until}\n{}", in_the_way(added, &clock))
            })
        }
        BookingCommand::List { timezone } => {
            let clock = clock(timezone.as_deref(), false)?;
            output.finish(&client.get("/bookings").await?, |all| list(all, &clock))
        }
        BookingCommand::Remove { name } => {
            print_done(&client.delete(&format!("/bookings/{}", segment(&name))).await?, output)
        }
    }
}

/// The name of this machine's zone, as the C library finds it.
fn own_zone() -> String {
    let of_link = || Some(std::fs::read_link("/etc/localtime").ok()?.to_string_lossy().into_owned());
    let of_file = || std::fs::read_to_string("/etc/timezone").ok();
    let absent = || (!std::path::Path::new("/etc/localtime").exists()).then(String::new);
    let of_variable = std::env::var("TZ").ok().filter(|name| !name.ends_with("/etc/localtime"));
    let text =
        of_variable.or_else(of_link).or_else(of_file).or_else(absent).unwrap_or_else(|| "/etc/localtime".to_owned());
    let name = text.trim().trim_start_matches(':').rsplit("zoneinfo/").next().unwrap_or_default();
    Some(name.trim_start_matches("posix/")).filter(|name| !name.is_empty()).unwrap_or("UTC").to_owned()
}

/// Times can be shown in UTC if the zone of this machine is unknown, but typed times would get a wrong meaning.
fn clock(given: Option<&str>, reads_times: bool) -> Result<WallClock, ClientError> {
    match given.map_or_else(|| WallClock::new(&own_zone()), WallClock::new) {
        Ok(clock) => Ok(clock),
        Err(_) if given.is_none() && !reads_times => clock(Some("UTC"), false),
        Err(error) => Err(ClientError::usage(error.to_string(), "give --timezone a name such as Europe/Berlin or UTC")),
    }
}

fn request(args: BookingArgs, clock: &WallClock) -> Result<BookingRequest, ClientError> {
    let now = now_unix_ms();
    let time = |option: &str, text: Option<&str>, whole_day| {
        let parse = |text| {
            clock.parse(text, now, whole_day).map_err(|why| {
                let (cause, remedy) = why.split_once("; ").unwrap_or((why.as_str(), ""));
                ClientError::usage(format!("{option} {text:?}: {cause}"), remedy)
            })
        };
        text.map(parse).transpose()
    };
    let from = time("--from", args.from.as_deref(), WholeDay::Start)?;
    let length_ms = args.length.unwrap_or_default().as_secs() * 1_000;
    let until = time("--until", args.until.as_deref(), WholeDay::End)?;
    Ok(BookingRequest {
        name: args.name,
        nodes: args.nodes.iter().map(|name| name.trim().to_owned()).collect(),
        all_nodes: args.all_nodes,
        user: args.user,
        project: args.project,
        maintenance: args.maintenance,
        from_unix_ms: from,
        until_unix_ms: until.unwrap_or_else(|| from.unwrap_or(now).saturating_add(length_ms)),
        force: args.force,
        timezone: Some(clock.zone().to_owned()),
    })
}

fn nodes(booking: &BookingDetails) -> String {
    booking.nodes.iter().map(|node| node.name.as_str()).collect::<Vec<_>>().join(", ")
}

fn in_the_way(booking: &BookingDetails, clock: &WallClock) -> String {
    let mut jobs: Vec<String> = booking.in_the_way.iter().take(NAMED_MAX).map(|job| job.text(clock)).collect();
    let more = booking.in_the_way.len() - jobs.len();
    jobs.extend((more > 0).then(|| format!("{more} more jobs, which --json lists")));
    jobs.iter().map(|job| format!("in the way of {}: {job}\n", booking.name)).collect::<Vec<_>>().concat()
}

fn list(all: &BookingList, clock: &WallClock) -> String {
    if all.bookings.is_empty() {
        return "there are no bookings; add one with: fnode booking add".to_owned();
    }
    let row = |booking: &BookingDetails| {
        let from = if booking.is_active { "now".to_owned() } else { clock.show(booking.from_unix_ms) };
        let until = clock.show(booking.until_unix_ms);
        [booking.name.clone(), booking.holder(), from, until, nodes(booking)].map(Cell::new).into()
    };
    let notes: String = all.bookings.iter().map(|booking| in_the_way(booking, clock)).collect();
    format!("{}\n{notes}", table(&["name", "for", "from", "until", "nodes"], all.bookings.iter().map(row)))
}
