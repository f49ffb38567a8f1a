//! Makes a repository of the Hub a version. Only one command in the cluster downloads it, and the others wait.
//! `hub_client.py` talks to the Hub, so the token never leaves the user's processes.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Stdio;

use hyper::Method;
use proto::ByteSize;
use proto::version::{AssetKind, Pattern};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;

use super::download::Staging;
use super::{add, get, list_files, route};
use crate::args::GetVersionArgs;
use crate::output::say;
use api::error::{ErrorBody, ErrorCode};
use api::people::ProjectMembers;
use api::version::hub::{HubAddress, HubCopies, HubCopy, is_commit};
use api::version::{AddVersionRequest, AddVersionResponse, AssetDetails, full_name};
use client::error::{ClientError, plain};
use client::named_user;
use client::{Client, segment};

/// A file of a commit.
#[derive(Serialize, Deserialize)]
struct HubFile {
    path: String,
    size: u64,
    digest: String,
}

/// Where a new version goes.
#[derive(Default)]
pub(super) struct Destination {
    /// `None`: it is named after the repository.
    pub(super) name: Option<String>,
    pub(super) request: AddVersionRequest,
    /// Whether the user has decided that an open project may have a gated or private repository.
    pub(super) is_shared: bool,
    /// Whether the user has named the project. Otherwise a copy in another one will do.
    pub(super) is_project_given: bool,
}

/// The work on one address.
struct Import<'a> {
    client: &'a mut Client,
    kind: AssetKind,
    copies: Vec<HubCopy>,
    /// It has no name and no hash yet.
    wanted: HubCopy,
}

pub(super) async fn commit(client: &mut Client, kind: AssetKind, address: &HubAddress) -> Result<String, ClientError> {
    Ok(Import::begin(client, kind, address).await?.wanted.commit)
}

/// Returns the cluster's copy for a job of `project`. Makes one if there is none.
pub(super) async fn provide(
    client: &mut Client,
    kind: AssetKind,
    address: &HubAddress,
    project: &str,
) -> Result<HubCopy, ClientError> {
    let request = AddVersionRequest { user: named_user(), project: project.to_owned(), ..AddVersionRequest::default() };
    let to = Destination { request, ..Destination::default() };
    let import = Import::begin(client, kind, address).await?;
    let needs_decision = import.wanted.is_restricted && import.pinned().choose(&import.copies).is_none();
    if let Some(old) = address.choose(&import.copies).filter(|_| needs_decision) {
        let remedy = format!("get the new one with: fnode {kind} add {address}");
        say(&format!("fnode: warning: {address} has changed, but commit {:.8} is used; {remedy}", old.commit));
        return Ok(old.clone());
    }
    Ok(import.finish(to, true).await?.0)
}

/// Gets a copy of an adapter's base, which the node then adds to each job with that adapter. The job may not need it.
pub(super) async fn provide_base(client: &mut Client, adapter: &HubCopy, project: &str) {
    let Some(base) = adapter.base() else { return };
    match Box::pin(provide(client, AssetKind::Model, &base, project)).await {
        Ok(_) => say(&format!("fnode: the adapter {} comes with its base {base}", adapter.repository)),
        Err(error) => say(&format!("fnode: warning: the adapter {} lacks its base: {error}", adapter.repository)),
    }
}

/// `fnode model add`.
pub(super) async fn add(
    client: &mut Client,
    kind: AssetKind,
    address: &HubAddress,
    to: Destination,
) -> Result<AddVersionResponse, ClientError> {
    let AddVersionRequest { user, job, project, .. } = to.request.clone();
    let plain = AddVersionRequest { user, job, project: project.clone(), ..Default::default() };
    let takes_any = to.name.is_none() && !to.is_shared && !to.is_project_given && to.request == plain;
    let (copy, added) = Import::begin(client, kind, address).await?.finish(to, takes_any).await?;
    provide_base(client, &copy, &project).await;
    if let Some(added) = added {
        return Ok(added);
    }
    let AssetDetails { asset, version, held_by, .. } = client.get(&route(kind, &copy.reference())).await?;
    Ok(AddVersionResponse {
        name: asset.name,
        project: asset.project,
        version,
        held_by,
        is_new: false,
        is_copying: false,
    })
}

impl<'a> Import<'a> {
    /// Finds the commit.
    async fn begin(client: &'a mut Client, kind: AssetKind, address: &HubAddress) -> Result<Self, ClientError> {
        let HubAddress { repository, revision, pattern } = address.clone();
        let wanted = HubCopy { repository, revision, pattern, ..HubCopy::default() };
        let mut import = Self { client, kind, copies: Vec::new(), wanted };
        import.read_copies().await?;
        let known =
            address.choose(&import.copies).map(|copy| (copy.commit.clone(), copy.is_restricted, copy.facts.clone()));
        (import.wanted.commit, import.wanted.is_restricted, import.wanted.facts) = match known {
            Some(known) if is_commit(&address.revision) => known,
            known => match (import.ask("resolve", json!({})).await, known) {
                (Err(ClientError::Refused(ErrorBody { message, .. })), Some(known)) => {
                    say(&format!("fnode: warning: {message}; the cluster's copy of commit {:.8} is used", known.0));
                    known
                }
                (answer, _) => answer?,
            },
        };
        Ok(import)
    }

    /// With `takes_any`, a version is added only if the cluster has no copy.
    async fn finish(
        mut self,
        to: Destination,
        takes_any: bool,
    ) -> Result<(HubCopy, Option<AddVersionResponse>), ClientError> {
        let (pinned, mut has_waited) = (self.pinned(), false);
        let (mut holder, mut turn) = (self.client.another(), None);
        while pinned.choose(&self.copies).is_none() && turn.is_none() {
            match holder.send_bytes(Method::POST, &self.route("hub-turns"), "application/json", Vec::new().into()).await
            {
                Err(ClientError::Refused(body)) if body.code == ErrorCode::Busy => {
                    if !std::mem::replace(&mut has_waited, true) {
                        say(&format!("fnode: {}; waiting until that command ends", body.message));
                    }
                }
                response => turn = Some(response?),
            }
            self.read_copies().await?;
        }
        let mut known = pinned.choose(&self.copies).cloned();
        let files = if known.is_some() { Vec::new() } else { self.list().await? };
        if takes_any && known.is_none() {
            known = self.copy_with(&files).await?;
        }
        if let Some(HubCopy { name, hash, .. }) = known.clone().filter(|_| takes_any) {
            return Ok((self.record(name, hash).await?, None));
        }
        self.check_decision(&to).await?;
        let staging = Staging::open(&format!("{} {}", self.kind, self.wanted.address()))?;
        let bundle = match known {
            Some(copy) => copy.hash,
            None => self.download(&files, &staging).await?,
        };
        let added = self.register(to, bundle).await?;
        let copy = self.record(full_name(&added.project, &added.name), added.version.hash.clone()).await?;
        staging.remove();
        drop(turn);
        let added = add::second_copy(self.client, self.kind, added, false).await?;
        Ok((copy, Some(added)))
    }

    fn pinned(&self) -> HubAddress {
        self.wanted.address().at(&self.wanted.commit)
    }

    fn route(&self, end: &str) -> String {
        format!("{}/{end}", route(self.kind, &self.wanted.address().to_string()))
    }

    async fn read_copies(&mut self) -> Result<(), ClientError> {
        self.copies = self.client.get::<HubCopies>(&self.route("hub-copies")).await?.copies;
        Ok(())
    }

    async fn record(&mut self, name: String, hash: String) -> Result<HubCopy, ClientError> {
        let copy = HubCopy { name, hash, ..self.wanted.clone() };
        let meant = copy.address().choose(&self.copies);
        // The record of an earlier release lacks these facts.
        let has_fact = |name: &str| self.copies.iter().any(|it| it.hash == copy.hash && it.facts.contains_key(name));
        let is_complete =
            ["adapter_base", "left_out"].into_iter().all(|it| has_fact(it) || !copy.facts.contains_key(it));
        if is_complete && meant.is_some_and(|it| it.commit == copy.commit && it.reference() == copy.reference()) {
            return Ok(copy);
        }
        self.client.post(&self.route("hub-copies"), &copy).await
    }

    async fn check_decision(&mut self, to: &Destination) -> Result<(), ClientError> {
        let (kind, address, project) = (self.kind, self.wanted.address(), &to.request.project);
        let members = format!("/projects/{}/members", segment(project));
        if !self.wanted.is_restricted
            || to.is_shared
            || !project.is_empty() && self.client.get::<ProjectMembers>(&members).await?.is_closed
        {
            return Ok(());
        }
        let message = format!("{address} is gated or private, and all users of the cluster could read its copy");
        let hint =
            format!("run fnode {kind} add {address} with --project and a closed project, or with --share for all");
        Err(ClientError::Refused(ErrorBody::new(ErrorCode::Forbidden, message, hint)))
    }

    async fn list(&self) -> Result<Vec<HubFile>, ClientError> {
        let pattern = Pattern::parse(&self.wanted.pattern).map_err(|error| ClientError::Wrong(error.to_string()))?;
        let mut files: Vec<HubFile> = self.ask("list", json!({})).await?;
        files.retain(|file| pattern.matches(&file.path));
        if files.is_empty() {
            return Err(ClientError::usage(format!("{} has no files", self.wanted.address()), "check the pattern"));
        }
        Ok(files)
    }

    /// Those of `files` that a copy does not have with the same size.
    async fn lacking<'f>(&mut self, copy: &HubCopy, files: &[&'f HubFile]) -> Result<Vec<&'f HubFile>, ClientError> {
        let listed = list_files(self.client, &route(self.kind, &copy.reference()), String::new()).await?;
        let sizes: BTreeMap<_, _> = listed.files.into_iter().map(|file| (file.path, file.size_bytes)).collect();
        Ok(files.iter().copied().filter(|file| sizes.get(&file.path) != Some(&file.size)).collect())
    }

    /// The usual copy of the commit, if it has all files that the pattern chooses.
    async fn copy_with(&mut self, files: &[HubFile]) -> Result<Option<HubCopy>, ClientError> {
        let usual = HubAddress { pattern: String::new(), ..self.pinned() };
        let Some(copy) = usual.choose(&self.copies).cloned() else { return Ok(None) };
        Ok(self.lacking(&copy, &Vec::from_iter(files)).await?.is_empty().then_some(copy))
    }

    /// Directories with other copies that may have some of the files. A new commit often changes only a text.
    async fn earlier(&mut self, files: &[HubFile], staging: &Staging) -> Result<Vec<PathBuf>, ClientError> {
        let (mut copies, mut missing, mut found) = (self.copies.clone(), Vec::from_iter(files), Vec::new());
        copies.sort_by_key(|copy| (copy.commit == self.wanted.commit, copy.unix_ms));
        let dir = staging.empty("earlier")?;
        for copy in copies.iter().rev() {
            // What the cluster cannot deliver comes from the Hub.
            let Ok(rest) = self.lacking(copy, &missing).await else { continue };
            let args = GetVersionArgs {
                reference: copy.reference(),
                to: Some(dir.join(&copy.hash)),
                pattern: Some(self.wanted.pattern.clone()),
                link: true,
            };
            let bytes = |files: &[&HubFile]| files.iter().map(|file| file.size).sum::<u64>();
            // A few equal texts are not worth the transfer of other weights.
            let is_useful = bytes(&missing) - bytes(&rest) > bytes(&Vec::from_iter(files)) / 20;
            if is_useful && get::fetch(self.client, self.kind, &args, false).await.is_ok() {
                missing = rest;
                found.extend(args.to);
            }
        }
        Ok(found)
    }

    /// Returns the id of the manifest.
    async fn download(&mut self, files: &[HubFile], staging: &Staging) -> Result<String, ClientError> {
        let (address, size) = (self.wanted.address(), ByteSize(files.iter().map(|file| file.size).sum()));
        say(&format!("fnode: fetching {address} for the cluster: commit {:.8}, {size}", self.wanted.commit));
        let (earlier, to) = (self.earlier(files, staging).await?, staging.empty("files")?);
        let earlier: Vec<_> = earlier.iter().map(|path| path.to_string_lossy()).collect();
        self.ask::<()>("download", json!({"files": files, "earlier": earlier, "to": to.to_string_lossy()})).await?;
        add::store(self.client, &route(self.kind, &address.name()), &to, "", false).await
    }

    async fn register(&mut self, to: Destination, bundle: String) -> Result<AddVersionResponse, ClientError> {
        let request = AddVersionRequest { bundle, source: self.pinned().to_string(), ..to.request };
        let name = to.name.unwrap_or_else(|| self.pinned().name());
        add::register(self.client, &route(self.kind, &name), &request).await
    }

    /// Runs a function of `hub_client.py`.
    async fn ask<T: DeserializeOwned>(&self, function: &str, arguments: Value) -> Result<T, ClientError> {
        let request = json!({"function": function, "kind": self.kind, "copy": self.wanted, "arguments": arguments});
        let run = async {
            let mut python = tokio::process::Command::new("python3");
            python.args(["-c", include_str!("hub_client.py")]).stdin(Stdio::piped()).stdout(Stdio::piped());
            let mut child = python.spawn()?;
            // The program ends when this pipe closes, so it never outlasts this command.
            let mut input = child.stdin.take().ok_or(std::io::ErrorKind::BrokenPipe)?;
            input.write_all(format!("{request}\n").as_bytes()).await?;
            let output = child.wait_with_output().await?.stdout;
            Ok(serde_json::from_slice(output.rsplit(|&byte| byte == b'\n').next().unwrap_or_default())?)
        };
        let broken = |error| Err((format!("python3 failed ({})", plain(&error)), "check that it runs".to_owned()));
        let answer: std::io::Result<Result<T, (String, String)>> = run.await;
        answer.unwrap_or_else(broken).map_err(|(why, hint)| {
            let message = format!("cannot get {}: {why}", self.wanted.address());
            ClientError::Refused(ErrorBody::new(ErrorCode::Unreachable, message, hint))
        })
    }
}
