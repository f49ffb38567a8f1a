//! Turns a request into a revision: finds its files, its models and its environment, and makes the job of its replicas.

use api::error::{ErrorBody, ErrorCode};
use api::replica::{COMMAND, ReplicaConfig, ReplicaKind, ReplicaLimits};
use api::service::RevisionRequest;
use api::submit::SubmitRequest;
use api::version::InputRequest;
use daemon::{NodeHandle, unix_ms};
use proto::model::job::{EnvironmentRule, EnvironmentSpec};
use proto::scope::SHELF;
use proto::version::series::{Series, bare_name, lasting_name};
use proto::version::{AssetKind, Input, Reference, Selector, Version, from_text, to_text};
use proto::{DOCUMENT_MAX, GroupSpec, JobId, JobState, Manifest};
use rules::service::{Revision, ServedModel, Service};

use crate::package::{self, PACKAGE_MANIFEST, file_in};
use crate::request::{check_revision, take_openai};
use crate::written;
use server::auth::blocking::blocking;
use server::auth::guard::Caller;
use server::auth::rights;
use server::error::ApiError;
use server::lookup::files::StoredFiles;
use server::lookup::{check_readable, job_id, job_records, view};
use server::scope;
use server::submission::{bundle_of, spec_for_any_project};
use server::versions::labels::LabelForm;
use server::versions::names::find_series;
use server::versions::{ResolvedInput, add_inputs, resolve_input};

/// After ten minutes, OpenAI's clients give up by themselves, and send the request again.
const TIMEOUT_DEFAULT_S: u32 = 540;
const START_TIMEOUT_DEFAULT_S: u32 = 1_800;
/// A replica starts before the waiting jobs of its user.
const PRIORITY_DEFAULT: i32 = 1_000;
const REQUIREMENTS: &str = "requirements.txt";
const SOURCE_CHARS_MAX: usize = 200;

/// A revision that has no number yet.
pub(crate) struct RevisionDraft {
    revision: Revision,
    config: ReplicaConfig,
    /// The project of its job or model. Empty if it has none.
    pub(crate) project: String,
}

impl RevisionDraft {
    /// `request` is complete. `caller` is `None` when an alias has moved.
    /// `kept` are the models and datasets that the caller has not named again. Names are meant in the project `own`.
    pub(crate) async fn new(
        node: &NodeHandle,
        caller: Option<&Caller>,
        (user, own): (&str, &str),
        mut request: RevisionRequest,
        before: Option<&Revision>,
        kept: &[Input],
    ) -> Result<Self, ApiError> {
        check_revision(&request)?;
        let mut job = request.job.clone().unwrap_or_default();
        for input in &mut job.inputs {
            input.reference = without_colleagues(node, input.kind.into(), &input.reference, (user, own), kept).await?;
        }
        let mut spec = base_spec(node, caller, (user, own), &job).await?;
        spec.user = user.to_owned();
        if let Some(job) = &mut request.job {
            server::submission::shells::settle_request(node, &mut spec, job).await?;
        }
        let (mut project, mut made_by) = (String::new(), None);
        let mut written = Vec::new();
        if !request.from_job.is_empty() {
            let names_model = !job.command.is_empty() || !request.models.is_empty();
            let (id, of_job) = take_job(node, &request.from_job, before, names_model, &mut spec, &mut written).await?;
            scope::check_flow(node, &format!("job {id}"), &of_job, &spec.project)?;
            (request.from_job, project, made_by) = (id.to_string(), of_job, Some(id));
        }
        let models = resolve_models(node, &request.models, (user, own), kept).await?;
        let kind = kind_and_files(node, &request, &models, &mut spec).await?;
        if request.no_env {
            spec.environment = None;
        }
        let is_command = matches!(kind, ReplicaKind::Command { .. });
        let earlier = before.filter(|_| is_command).and_then(serving::openai_config).unwrap_or_default();
        let openai = take_openai(&mut request, earlier, is_command)?;
        fix_image(&mut request, &mut spec)?;
        SubmitRequest::of_spec(&spec).check_files()?;
        server::submission::fit_to_environment(node, &mut spec).await?;
        add_inputs(node, &mut spec, &models).await?;
        if matches!(kind, ReplicaKind::Models(_)) {
            written = written::of_versions(node, &models).await?;
            crate::language::complete(node, &models, &mut spec).await?;
        }
        crate::origin::record(node, caller, before, &mut spec)?;
        if let Some(first) = models.first().filter(|_| made_by.is_none()) {
            let asset = node.versions().asset(first.input.kind, &first.input.name)?.unwrap_or_default();
            (project, made_by) = (asset.project, first.version.job.parse().ok());
        }
        let names = shown_names(node, &models, if own.is_empty() { &project } else { own })?;
        LabelForm::Stored.apply_to_revision(node, own, &mut request)?;
        let models = served(&request.models, &models);
        let revision = Revision {
            service: proto::GroupId([0; 16]),
            created_unix_ms: unix_ms(),
            user: user.to_owned(),
            source: source(&job, &names, &request.from_job),
            job: made_by,
            models,
            is_command,
            timeout_s: request.timeout_s.unwrap_or(TIMEOUT_DEFAULT_S),
            start_timeout_s: request.start_timeout_s.unwrap_or(START_TIMEOUT_DEFAULT_S),
            near: std::mem::take(&mut spec.near).into_iter().collect(),
            spec,
            request: to_text(&request),
        };
        let (limits, may_install) = (limits(&request), !request.no_env);
        Ok(Self {
            revision,
            config: ReplicaConfig { kind, limits, openai, may_install, written, ..ReplicaConfig::default() },
            project,
        })
    }

    pub(crate) fn finish(self, name: &str, service: &Service, number: u32) -> Result<Revision, ErrorBody> {
        let mut revision = Revision { service: service.id, ..self.revision };
        let config = ReplicaConfig { service: name.to_owned(), revision: number, ..self.config };
        let spec = &mut revision.spec;
        spec.role = proto::JobRole::Replica { config: Some(to_text(&config)), revision: None };
        (spec.name, spec.project, spec.user) =
            (format!("{name}@{number}"), service.project.clone(), service.user.clone());
        if to_text(&revision).len() > DOCUMENT_MAX {
            return Err(ErrorBody::bad_input(
                "the command, variables and models are too long",
                "put long texts into files",
            ));
        }
        Ok(revision)
    }
}

fn served(references: &[String], models: &[ResolvedInput]) -> Vec<ServedModel> {
    let served = |(reference, model): (&String, &ResolvedInput)| ServedModel {
        reference: reference.clone(),
        name: bare_name(&model.input.name).to_owned(),
        label: model.input.label.clone(),
        manifest: model.input.manifest,
    };
    references.iter().zip(models).map(served).collect()
}

/// Gives the image its port. Later revisions get the same content, unless their request names the image again.
fn fix_image(request: &mut RevisionRequest, spec: &mut GroupSpec) -> Result<(), ErrorBody> {
    let Some(image) = proto::image::of(spec) else {
        let error = ErrorBody::bad_input("only a service with an image has a port of its own", "listen on $PORT");
        return request.port.map_or(Ok(()), |_| Err(error));
    };
    if let Some(name) = request.job.as_mut().and_then(|job| job.image.as_mut()) {
        *name = image.reference();
    }
    server::images::set(spec, &proto::image::Image { port: request.port, ..image });
    Ok(())
}

fn limits(request: &RevisionRequest) -> ReplicaLimits {
    ReplicaLimits {
        workers: request.workers.unwrap_or(0),
        batch_rows: request.batch_rows.unwrap_or(0),
        batch_wait_ms: request.batch_wait_ms.unwrap_or(0),
        max_requests: request.max_requests.unwrap_or(0),
        timeout_s: request.timeout_s.unwrap_or(TIMEOUT_DEFAULT_S),
        memory_bytes: request.job.as_ref().map_or(0, |job| job.memory_bytes),
    }
}

/// The versions as the users of a project write them.
fn shown_names(node: &NodeHandle, models: &[ResolvedInput], project: &str) -> Result<Vec<String>, ApiError> {
    let mut names = Vec::new();
    for ResolvedInput { input, .. } in models {
        let name = match node.versions().asset(input.kind, &input.name)? {
            Some(asset) => Series { key: input.name.clone(), asset }.full_name().seen_from(project),
            None => bare_name(&input.name).to_owned(),
        };
        names.push(format!("{name}@{}", input.label));
    }
    Ok(names)
}

/// What a revision runs, for people.
fn source(request: &SubmitRequest, models: &[String], job: &str) -> String {
    let command: Vec<&str> = request.image.iter().chain(&request.command).map(String::as_str).collect();
    let sources =
        [command.join(" "), models.join(", "), if job.is_empty() { String::new() } else { format!("job {job}") }];
    let first = sources.iter().find(|text| !text.is_empty());
    first.map_or("a directory", String::as_str).chars().take(SOURCE_CHARS_MAX).collect()
}

/// The job of a replica, checked like any submission.
async fn base_spec(
    node: &NodeHandle,
    caller: Option<&Caller>,
    (user, own): (&str, &str),
    job: &SubmitRequest,
) -> Result<GroupSpec, ApiError> {
    let request = SubmitRequest {
        user: server::auth::acting_user::user(caller.unwrap_or(&Caller::Loopback), user).await.unwrap_or_default(),
        project: if own.is_empty() { SHELF } else { own }.to_owned(),
        command: COMMAND.map(str::to_owned).to_vec(),
        cpu_milli: if job.cpu_milli == 0 { SubmitRequest::default().cpu_milli } else { job.cpu_milli },
        priority: job.given_priority().unwrap_or(PRIORITY_DEFAULT),
        capture: true,
        keep_outputs: false,
        ..job.clone()
    };
    let (view, names) = view(node).await?;
    let (_, spec) = spec_for_any_project(node, caller.unwrap_or(&Caller::Loopback), &request, &view, &names).await?;
    Ok(spec)
}

/// Gives `spec` the files and the environment of a finished job, and `written` its models. Returns its id and its project.
async fn take_job(
    node: &NodeHandle,
    text: &str,
    before: Option<&Revision>,
    names_model: bool,
    spec: &mut GroupSpec,
    written: &mut Vec<String>,
) -> Result<(JobId, String), ApiError> {
    // The job may have been deleted since then.
    let is_same =
        |before: &&Revision| from_text::<RevisionRequest>(&before.request).is_some_and(|old| old.from_job == text);
    if let Some((before, id)) = before.filter(is_same).zip(text.parse::<JobId>().ok()) {
        check_readable(node, id.group)?;
        rights::private::require_files_of(node, &before.spec, &spec.user).await?;
        take_environment(&before.spec, spec);
        *written = written::kept(&before.spec);
        return Ok((id, before.spec.project.clone()));
    }
    let id = match job_id(node, text).await {
        Err(ApiError(error)) if error.code == ErrorCode::NotFound => {
            return Err(ErrorBody::not_found(format!("Job {text} not found!"), "see fnode jobs --all").into());
        }
        found => found?,
    };
    let (group, record) = job_records(node, id).await?;
    let record = record.unwrap_or_default();
    let refuse = |what: &str, hint: &str| ErrorBody::new(ErrorCode::Conflict, format!("job {id} {what}"), hint);
    let job = group.submitted.clone().map(|submitted| submitted.spec).filter(|job| job.contains(id.member));
    let job = job.ok_or_else(|| refuse("is an array", "name one of its jobs, as in ID/3"))?;
    match record.state() {
        JobState::Completed | JobState::Stopped => {}
        JobState::Failed => return Err(refuse("has failed", "serve a job that has completed").into()),
        _ => return Err(refuse("has not ended", "wait for it with: fnode job wait").into()),
    }
    let stored = StoredFiles::of(node, id, &group, Some(record)).await?;
    let (list, private) = stored.list_to_run(node, &spec.user).await?;
    let files;
    (files, *written) = written::of_job(id, &list, names_model)?;
    stored.fetch(node, &Vec::from_iter(files.contents()), |_| {}).await?;
    take_environment(&job, spec);
    // The job may have changed the file from which its environment was built.
    if let Some(environment) = &mut spec.environment {
        environment.content = file_in(&files, &environment.path).unwrap_or(environment.content);
    }
    server::submission::fit_to_files(spec, &files)?;
    spec.bundle = Some(store(node, rights::private::with_list(node, &files, &private)?).await?);
    Ok((id, job.project.clone()))
}

/// Copies what the code of a job needs to run: its bundle, its Python and its parameters.
fn take_environment(job: &GroupSpec, spec: &mut GroupSpec) {
    (spec.bundle, spec.environment) = (job.bundle, job.environment.clone());
    rights::foreign::inherit_sources(job, spec);
    if let Some(image) = proto::image::of(job).filter(|_| !proto::image::has_image(spec)) {
        proto::image::set(spec, &image);
    }
    if spec.requirement.python.is_empty() {
        spec.requirement.python.clone_from(&job.requirement.python);
    }
    if spec.params_json.is_empty() {
        spec.params_json.clone_from(&job.params_json);
    }
}

async fn store(node: &NodeHandle, files: Manifest) -> Result<proto::model::job::BundleRef, ApiError> {
    files
        .check()
        .map_err(|error| ErrorBody::bad_input(format!("the files cannot be served: {error}"), "rename them"))?;
    let blobs = node.blobs().clone();
    let id = blocking(move || blobs.put_bytes(&proto::model::codec::encode(&files))).await?;
    Ok(bundle_of(node, &id.to_string()).await?.0)
}

/// The versions for a service of `user` in the project `own`, which has `kept` some inputs from its last revision.
pub(crate) async fn resolve_models(
    node: &NodeHandle,
    references: &[String],
    (user, own): (&str, &str),
    kept: &[Input],
) -> Result<Vec<ResolvedInput>, ApiError> {
    let mut models = Vec::new();
    for reference in references {
        let reference = without_colleagues(node, AssetKind::Model, reference, (user, own), kept).await?;
        let request = InputRequest { kind: AssetKind::Model.into(), reference, ..InputRequest::default() };
        models.push(resolve_input(node, own, &request).await?);
    }
    Ok(models)
}

/// Every writer of a project can add a version, and a model is code. So for an input that a service has kept, the latest
/// version is the last one from its user or from the owner of the name, unless the service already has a later one.
async fn without_colleagues(
    node: &NodeHandle,
    kind: AssetKind,
    reference: &str,
    (user, own): (&str, &str),
    kept: &[Input],
) -> Result<String, ApiError> {
    let Ok(Reference { name, selector: Selector::Latest, .. }) = Reference::parse(kind, reference) else {
        return Ok(reference.to_owned());
    };
    node.replication().catch_up().await?;
    let (handle, own) = (node.clone(), own.to_owned());
    // The search for the version explains an unknown name, and a model in the registry of MLflow has no history.
    let Ok(Some((series, history))) = blocking(move || find_series(&handle, kind, &own, &name)).await else {
        return Ok(reference.to_owned());
    };
    let served: Vec<_> =
        kept.iter().filter(|it| it.kind == kind && it.name == series.key).map(|it| it.manifest).collect();
    if served.is_empty() {
        return Ok(reference.to_owned());
    }
    let (name, owner) = (bare_name(&series.key), series.asset.owner);
    let counts = |it: &&Version| served.contains(&it.manifest) || it.user == user || it.user == owner;
    let version = history.versions().iter().rfind(counts).ok_or_else(|| {
        let message = format!("the {kind} {name} has only versions that other users have added");
        ErrorBody::new(ErrorCode::Conflict, message, format!("name one of them with --{kind}"))
    })?;
    Ok(format!("{}@{}", lasting_name(&series.key), version.label))
}

/// Decides what a replica serves. Without other files, `spec` gets those that its first model needs.
async fn kind_and_files(
    node: &NodeHandle,
    request: &RevisionRequest,
    models: &[ResolvedInput],
    spec: &mut GroupSpec,
) -> Result<ReplicaKind, ApiError> {
    // An image is the server, unless it only provides the Python for a package or for models.
    let has_only_image = spec.bundle.is_none() && models.is_empty();
    let is_server = |job: &&SubmitRequest| !job.command.is_empty() || request.port.is_some() || has_only_image;
    if let Some(job) = request.job.as_ref().filter(is_server) {
        let health_path = request.health_path.clone().unwrap_or_default();
        return Ok(ReplicaKind::Command { command: job.command.clone(), health_path });
    }
    let is_package = match (spec.bundle, models.first()) {
        (None, Some(first)) => take_model_files(node, first, models.len() == 1, spec).await?,
        (Some(bundle), Some(_)) => {
            file_in(&node.replication().fetch_manifest(bundle.manifest).await?, PACKAGE_MANIFEST).is_some()
        }
        (_, None) => true,
    };
    if let Some(bundle) = spec.bundle.filter(|_| is_package) {
        package::check(node, &bundle_of(node, &bundle.manifest.to_string()).await?.1)?;
        return Ok(ReplicaKind::Package);
    }
    let served = |ResolvedInput { input, .. }: &ResolvedInput| api::replica::ServedModel {
        name: bare_name(&input.name).to_owned(),
        label: input.label.clone(),
        path: input.path.clone(),
    };
    Ok(ReplicaKind::Models(models.iter().map(served).collect()))
}

/// Gives `spec` the environment of a model: its own requirements, or else those of the job that made it. Returns
/// whether the model is a package that becomes the working directory.
async fn take_model_files(
    node: &NodeHandle,
    model: &ResolvedInput,
    is_alone: bool,
    spec: &mut GroupSpec,
) -> Result<bool, ApiError> {
    let mut files = node.replication().fetch_manifest(model.input.manifest).await?;
    let is_package = is_alone && file_in(&files, PACKAGE_MANIFEST).is_some();
    let requirements = file_in(&files, REQUIREMENTS);
    spec.environment = requirements.map(|content| EnvironmentSpec {
        path: REQUIREMENTS.to_owned(),
        content,
        python: spec.requirement.python.clone(),
        // MLflow pins the packages of the machine that logged the model. Other versions usually load it, too.
        rule: if is_package { EnvironmentRule::Exact } else { EnvironmentRule::Lenient },
    });
    let maker = model.version.job.parse::<JobId>().ok().and_then(|job| node.group(job.group).ok()??.submitted);
    let maker = maker.map(|submitted| submitted.spec);
    if is_package || requirements.is_some() {
        let project = match &maker {
            Some(maker) if model.input.label.starts_with("mlflow") => Some(maker.project.clone()),
            _ => node.versions().asset(model.input.kind, &model.input.name)?.map(|asset| asset.project),
        };
        rights::foreign::add_sources(spec, project);
        files.files.retain(|file| is_package || file.path == REQUIREMENTS);
        spec.bundle = Some(store(node, rights::private::with_list(node, &files, &Default::default())?).await?);
        return Ok(is_package);
    }
    // A model can be in another project than the code that has made it.
    if let Some(maker) = maker.filter(|maker| maker.environment.is_some())
        && server::auth::rights::visible().allows(&maker.project)
        && rights::foreign::may_see_bundle(&maker)
        && let Some(bundle) = maker.bundle
        // The files of an old job may be gone. The packages of the node must do then.
        && let Ok(code) = node.replication().fetch_bundle(bundle.manifest).await
        && let mut code = rights::private::code_for(node, &maker, &spec.user, code).await?
        && maker.environment.iter().all(|list| code.get(&list.path).is_some())
    {
        code.files.retain(|file| !proto::version::is_within(&file.path, &model.input.path));
        take_environment(&maker, spec);
        spec.bundle = Some(store(node, code).await?);
    }
    Ok(false)
}
