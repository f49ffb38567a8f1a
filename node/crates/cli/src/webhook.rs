//! `fnode webhook`: manages the URLs that are called when jobs start or end.

use api::Done;
use api::page::{Webhook, Webhooks};
use comfy_table::Cell;
use hyper::Method;

use super::args::WebhookCommand;
use super::exit::Exit;
use super::output::{Printer, table};
use client::error::ClientError;
use client::{Client, segment};

pub(crate) async fn webhook(mut client: Client, command: WebhookCommand, output: Printer) -> Result<Exit, ClientError> {
    let path = |name: &str| format!("/webhooks/{}", segment(name));
    let done: Done = match command {
        WebhookCommand::List => {
            return output.finish(&client.get("/webhooks").await?, list);
        }
        WebhookCommand::Add(args) => {
            let (project, user) = (args.project.unwrap_or_default(), args.user.unwrap_or_default());
            let webhook = Webhook { url: args.url, format: args.format, events: args.on, project, user };
            client.post(&path(&args.name), &webhook).await?
        }
        WebhookCommand::Test { name } => client.json(Method::POST, &(path(&name) + "/test"), None::<&()>).await?,
        WebhookCommand::Remove { name } => client.delete(&path(&name)).await?,
    };
    output.finish(&done, |done| done.done.clone())
}

fn list(all: &Webhooks) -> String {
    if all.webhooks.is_empty() {
        return "there are no webhooks; add one with: fnode webhook add NAME URL".to_owned();
    }
    let row = |(name, webhook): (&String, &Webhook)| {
        let events: Vec<String> = webhook.events.iter().map(|event| format!("{event:?}").to_lowercase()).collect();
        let format = format!("{:?}", webhook.format).to_lowercase();
        [name, &format, &events.join(", "), &webhook.project, &webhook.user, &webhook.url].map(Cell::new).into()
    };
    table(&["name", "format", "events", "project", "user", "url"], all.webhooks.iter().map(row))
}
