//! `fnode page`: opens the web page in a browser, and invites other people to it.

use std::path::Path;
use std::process::{Command, Stdio};

use api::Done;
use api::job::JobDetails;
use api::node::NodeInfo;
use api::page::{LinkRequest, PageLink};

use super::args::PageArgs;
use super::exit::Exit;
use super::output::{Printer, say};
use crate::output::screen::short_ids;
use crate::output::time::date;
use client::error::ClientError;
use client::find_job::find_job;
use client::{Client, query, segment};

pub(crate) async fn page(mut client: Client, args: &PageArgs, output: Printer) -> Result<Exit, ClientError> {
    if args.end.is_some() || args.end_all {
        let whose = query(&[("user", args.end.clone().unwrap_or_default()), ("all", args.end_all.to_string())]);
        let path = format!("/page/sessions{whose}");
        let done: Done = client.delete(&path).await?;
        return output.finish(&done, |done| done.done.clone());
    }
    let screen = match args.screen.clone().unwrap_or_default() {
        screen if screen.is_empty() || screen.starts_with('/') => screen,
        job => {
            let id = find_job(&mut client, &job).await?;
            format!("/job/{}", client.get::<JobDetails>(&format!("/jobs/{}", segment(&id))).await?.line.id)
        }
    };
    open_screen(client, args, &screen, output).await
}

/// The address of a job's screen, for a browser that `fnode page` has logged in. Empty if the node does not tell its own.
pub(crate) async fn job_link(client: &mut Client, id: &str) -> String {
    let id = short_ids(vec![id.to_owned()]).concat();
    let node = client.get::<NodeInfo>("/node").await.ok().filter(|node| !node.api.is_empty());
    node.map(|node| format!("http://{}/#/job/{id}", node.api)).unwrap_or_default()
}

/// Creates a link, and opens it if possible. `screen` is a path such as `/services/digits`. Empty: the first screen.
pub(crate) async fn open_screen(
    mut client: Client,
    args: &PageArgs,
    screen: &str,
    output: Printer,
) -> Result<Exit, ClientError> {
    let user = args.invite.clone().unwrap_or_else(client::named_user);
    let request = LinkRequest { user, invite: args.invite.as_ref().map(|_| args.may), token: args.token };
    let mut link: PageLink = client.post("/page/links", &request).await?;
    if !screen.is_empty() {
        link.url = format!("{}&screen={screen}", link.url);
    }
    output.print(&link, |link| link.token.clone().unwrap_or_else(|| link.url.clone()))?;
    if output.is_json() {
        // The JSON contains everything.
    } else if args.token {
        say(&format!("fnode: this token is for {} and is valid until {}", link.url, date(link.expires_unix_ms)));
    } else if let Some(fingerprint) = &link.fingerprint {
        say(&format!("fnode: the link works once, until {}", date(link.expires_unix_ms)));
        say(&format!("fnode: if the browser warns, compare the SHA-256 fingerprint of the certificate: {fingerprint}"));
    } else if args.stay || args.print {
        say("fnode: the link works once, within 10 minutes");
    } else if has_display() {
        // If this fails, the user can still open the printed link.
        let _ = open_browser(client.home(), &link.url);
    } else {
        let addr = link.url.split('/').nth(2).unwrap_or_default();
        let (port, system) = (addr.rsplit(':').next().unwrap_or_default(), rustix::system::uname());
        let host = system.nodename().to_string_lossy();
        say(&format!(
            "fnode: for a browser on another machine, run there: ssh -t -L {port}:{addr} {host} fnode page --stay"
        ));
    }
    if args.stay {
        let _ = tokio::signal::ctrl_c().await;
    }
    Ok(Exit::Done)
}

pub(crate) fn has_display() -> bool {
    ["DISPLAY", "WAYLAND_DISPLAY"].into_iter().any(|name| std::env::var_os(name).is_some())
}

/// Other users can read the arguments of the browser, so it gets a private file that leads to the link.
pub(crate) fn open_browser(home: &Path, url: &str) -> std::io::Result<()> {
    let (file, url) = (home.join("page.html"), url.replace('&', "&amp;"));
    local::private_files::write_private(
        &file,
        format!("<!doctype html><meta http-equiv=\"refresh\" content=\"0;url={url}\">").as_bytes(),
    )?;
    Command::new("xdg-open")
        .arg(file)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .map(drop)
}
