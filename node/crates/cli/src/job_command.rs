//! `fnode job`: passes each of its subcommands to the file that executes it.

use api::job::MarkRequest;

use crate::args::JobCommand;
use crate::exit::Exit;
use crate::follow;
use crate::jobs::{compare, get, graph, job_files, origin, record, rerun, waiting};
use crate::output::Printer;
use crate::{jobs, levers};
use client::Client;
use client::error::ClientError;

pub(crate) async fn job(client: Client, command: JobCommand, output: Printer) -> Result<Exit, ClientError> {
    match command {
        JobCommand::List(args) => jobs::list(client, args, output).await,
        JobCommand::Show(args) => jobs::show(client, &args, output).await,
        JobCommand::Graph(args) => graph::graph(client, &args, output).await,
        JobCommand::Compare(args) => compare::compare(client, &args, output).await,
        JobCommand::Diff(args) => record::diff(client, &args.job, output).await,
        JobCommand::Explain(args) => jobs::explain(client, &args, output).await,
        JobCommand::Wait(args) => waiting::wait(client, &args, output).await,
        JobCommand::Stop(args) => jobs::stop(client, &args, output).await,
        JobCommand::Hold(args) => jobs::hold(client, &args, true, output).await,
        JobCommand::Release(args) => jobs::hold(client, &args, false, output).await,
        JobCommand::First(args) => levers::first(client, &args, output).await,
        JobCommand::Requeue(args) => levers::requeue(client, &args, output).await,
        JobCommand::Edit(args) => jobs::edit(client, args, output).await,
        JobCommand::Rerun(args) => rerun::rerun(client, &args, output).await,
        JobCommand::Files(args) => job_files::files(client, &args, output).await,
        JobCommand::Origin(args) => origin::origin(client, &args.file, args.project, output).await,
        JobCommand::Get(args) => get::get(client, &args, output).await,
        JobCommand::Archive(args) => {
            jobs::mark(client, &args, |on| MarkRequest { archived: Some(on), ..MarkRequest::default() }, output).await
        }
        JobCommand::Keep(args) => {
            jobs::mark(client, &args, |on| MarkRequest { kept: Some(on), ..MarkRequest::default() }, output).await
        }
        JobCommand::Delete(args) => jobs::tidying::delete(client, &args, output).await,
        JobCommand::Tag(args) => jobs::tidying::tag(client, args, output).await,
        JobCommand::Note(args) => jobs::note(client, args, output).await,
        JobCommand::Logs(args) => follow::logs(client, &args, output).await,
    }
}
