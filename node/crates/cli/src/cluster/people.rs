//! `fnode whoami`, `fnode user`, `fnode token`, `fnode audit`, and the members and quotas of projects.

use api::error::{ErrorBody, ErrorCode};
use api::people::{
    AccessLevel, AddUserRequest, AuditEntry, AuditPage, Identity, MemberRequest, NewToken, ProjectMembers, QuotaInfo,
    TokenInfo, TokenList, TokenRequest, UsageInfo, UserChange, UserInfo, UserList,
};
use api::project::ProjectInfo;
use comfy_table::Cell;
use hyper::Method;
use proto::ByteSize;

use crate::args::{
    AuditArgs, Limit, MemberCommand, ProjectQuotaArgs, QuotaOptions, TokenCommand, UserArgs, UserCommand,
};
use crate::exit::Exit;
use crate::output::time::{date, now_unix_ms};
use crate::output::{Printer, fields, print_done, say, serde_text, table};
use client::error::ClientError;
use client::{Client, query, segment};

const USAGE_TITLES: [&str; 4] = ["cpus", "gpus", "queued", "storage"];

pub(crate) async fn whoami(mut client: Client, output: Printer) -> Result<Exit, ClientError> {
    output.finish(&client.get("/whoami").await?, |me: &Identity| {
        let mut rows = user_rows(&me.user);
        rows.insert(1, ("known by", me.via.clone()));
        let named = client::named_user();
        if !named.is_empty() && named != me.user.name && (me.is_node_owner || me.user.is_admin) {
            rows.insert(2, ("submits as", format!("{named}, because of FNODE_USER or FOUNDATIONS_USER")));
        }
        rows.push(("only project", me.project.clone().unwrap_or_default()));
        rows.push(("scope", if me.scope == AccessLevel::Admin { String::new() } else { serde_text(&me.scope) }));
        rows.push(("owner of", if me.is_node_owner { format!("node {}", me.node) } else { String::new() }));
        fields(&rows).trim_end().to_owned()
    })
}

pub(crate) async fn user(mut client: Client, command: UserCommand, output: Printer) -> Result<Exit, ClientError> {
    let path = |name: &str| format!("/users/{}", segment(name));
    let done = match command {
        UserCommand::List => {
            return output.finish(&client.get("/users").await?, user_table);
        }
        UserCommand::Show { name } => {
            return output
                .finish(&client.get(&path(&name)).await?, |user| fields(&user_rows(user)).trim_end().to_owned());
        }
        UserCommand::Add(args) => {
            let request = AddUserRequest { settings: change(&args), name: args.name };
            client.post("/users", &request).await?
        }
        UserCommand::Edit(args) => client.json(Method::PATCH, &path(&args.name), Some(&change(&args))).await?,
        UserCommand::Remove { name } => client.delete(&path(&name)).await?,
        UserCommand::Recover => client.json(Method::POST, "/recovery", None::<&()>).await?,
    };
    print_done(&done, output)
}

fn change(args: &UserArgs) -> UserChange {
    UserChange {
        description: args.description.clone(),
        is_admin: (args.admin || args.no_admin).then_some(args.admin),
        is_disabled: (args.disable || args.enable).then_some(args.disable),
        weight: args.weight,
        quota: None,
        limits: changed_quota(&args.quota),
    }
}

/// `None` if no option was given.
fn changed_quota(options: &QuotaOptions) -> Option<api::people::QuotaChange> {
    let given = [options.cpus, options.gpus, options.queued, options.storage];
    let [cpu_milli, gpus, queued, stored_bytes] = given.map(|limit| limit.map(|Limit(value)| value));
    given.iter().any(Option::is_some).then_some(api::people::QuotaChange { cpu_milli, gpus, queued, stored_bytes })
}

/// Texts such as `3 of 8`, in the order of [`USAGE_TITLES`].
fn usage_texts(usage: UsageInfo, quota: QuotaInfo) -> [String; 4] {
    let of = |used: u64, limit: Option<u64>, text: fn(u64) -> String| match limit {
        Some(limit) => format!("{} of {}", text(used), text(limit)),
        None => text(used),
    };
    [
        of(usage.cpu_milli, quota.cpu_milli, |milli| (milli as f64 / 1e3).to_string()),
        of(usage.gpu_milli, quota.gpus.map(|gpus| gpus.saturating_mul(1_000)), |milli| {
            (milli as f64 / 1e3).to_string()
        }),
        of(usage.queued, quota.queued, |count| count.to_string()),
        of(usage.stored_bytes, quota.stored_bytes, |bytes| ByteSize(bytes).to_string()),
    ]
}

fn role(user: &UserInfo) -> String {
    match (user.is_disabled, user.is_admin) {
        (true, _) => "disabled",
        (false, true) => "admin",
        (false, false) => "user",
    }
    .to_owned()
}

fn user_rows(user: &UserInfo) -> Vec<(&'static str, String)> {
    let projects = user.projects.iter().map(|(project, level)| format!("{project} ({})", serde_text(level)));
    let mut rows = vec![
        ("user", user.name.clone()),
        ("about", user.description.clone()),
        ("role", role(user)),
        ("member of", projects.collect::<Vec<_>>().join(", ")),
        ("weight", user.weight.to_string()),
    ];
    let usage = USAGE_TITLES.into_iter().zip(usage_texts(user.usage, user.quota));
    // A bare number would read like a quota.
    let explained = |title, text: String| match title {
        _ if text.contains(" of ") => text,
        "queued" => format!("{text}, no limit"),
        _ => format!("{text} in use, no limit"),
    };
    rows.extend(usage.map(|(title, text)| (title, explained(title, text))));
    rows
}

fn user_table(all: &UserList) -> String {
    let row = |user: &UserInfo| {
        let texts = [user.name.clone(), role(user), user.weight.to_string()].into_iter();
        texts.chain(usage_texts(user.usage, user.quota)).chain([user.description.clone()]).map(Cell::new).collect()
    };
    table(&[&["user", "role", "weight"][..], &USAGE_TITLES, &["about"]].concat(), all.users.iter().map(row))
}

fn members_path(project: &str) -> String {
    format!("/projects/{}/members", segment(project))
}

pub(crate) async fn member(mut client: Client, command: MemberCommand, output: Printer) -> Result<Exit, ClientError> {
    let path = |project: &str, user: &str| format!("{}/{}", members_path(project), segment(user));
    let done = match command {
        MemberCommand::List { project } => {
            return output.finish(&client.get(&members_path(&project)).await?, member_table);
        }
        MemberCommand::Add { project, user, level } => {
            client.json(Method::PUT, &path(&project, &user), Some(&MemberRequest { level })).await?
        }
        MemberCommand::Remove { project, user } => client.delete(&path(&project, &user)).await?,
    };
    print_done(&done, output)
}

fn member_table(all: &ProjectMembers) -> String {
    match (all.is_closed, all.members.is_empty()) {
        (false, _) => format!("project {} is open to all users; the first member closes it", all.project),
        (true, true) => format!("project {} is closed and has no members, so only admins can use it", all.project),
        (true, false) => {
            let rows = all.members.iter().map(|(user, level)| vec![Cell::new(user), Cell::new(serde_text(level))]);
            table(&["user", "level"], rows)
        }
    }
}

pub(crate) async fn open_project(mut client: Client, project: &str, output: Printer) -> Result<Exit, ClientError> {
    print_done(&client.delete(&members_path(project)).await?, output)
}

pub(crate) async fn project_quota(
    mut client: Client,
    args: &ProjectQuotaArgs,
    output: Printer,
) -> Result<Exit, ClientError> {
    if let Some(quota) = changed_quota(&args.quota) {
        let path = format!("/projects/{}/quota", segment(&args.project));
        return print_done(&client.json(Method::PATCH, &path, Some(&quota)).await?, output);
    }
    let before: ProjectMembers = client.get(&members_path(&args.project)).await?;
    let rows: Vec<_> = USAGE_TITLES.into_iter().zip(usage_texts(before.usage, before.quota)).collect();
    output.finish(&before, |_| fields(&rows).trim_end().to_owned())
}

pub(crate) async fn token(mut client: Client, command: TokenCommand, output: Printer) -> Result<Exit, ClientError> {
    match command {
        TokenCommand::Create(args) => {
            let (user, project) = (args.user.unwrap_or_default(), args.project.unwrap_or_default());
            let ttl_s = Some(args.ttl.as_secs().max(1));
            let request =
                TokenRequest { name: args.name, user, project, scope: args.scope, ttl_s, secrets: args.secrets };
            let new: NewToken = client.post("/tokens", &request).await?;
            output.print(&new, |new| new.token.clone())?;
            if !output.is_json() {
                say(&token_text(&new.info));
                // The token is made and printed, so the hint for laptops may fail.
                let lab = client.get::<api::submit::laptop::LabPorts>("/laptop/ports").await.unwrap_or_default();
                if let Some(port) = lab.ports.iter().min_by_key(|port| port.node != lab.node) {
                    say(&format!("on a laptop: fnode login {} --fingerprint {}", port.url, port.fingerprint));
                }
            }
            // This is no error, because the token may be meant for the first job of a project.
            if let Some(project) = &new.info.project
                && let Err(error) = client.get::<ProjectInfo>(&format!("/projects/{}", segment(project))).await
                && error.has_code(ErrorCode::NotFound)
            {
                let remedy = format!("if the name is wrong, run: fnode token revoke {}", new.info.id);
                say(&format!("fnode: warning: there is no project {project:?} yet; {remedy}"));
            }
        }
        TokenCommand::List => output.print(&client.get("/tokens").await?, token_table)?,
        TokenCommand::Revoke { token } => {
            let all: TokenList = client.get("/tokens").await?;
            let named: Vec<&str> = all.tokens.iter().filter(|it| it.name == token).map(|it| it.id.as_str()).collect();
            if named.len() > 1 {
                let message = format!("several tokens have this name: {}", named.join(", "));
                return Err(ClientError::Refused(ErrorBody::new(
                    ErrorCode::Ambiguous,
                    message,
                    "use one of these ids",
                )));
            }
            let path = format!("/tokens/{}", segment(named.first().copied().unwrap_or(&token)));
            return print_done(&client.delete(&path).await?, output);
        }
    }
    Ok(Exit::Done)
}

fn token_text(token: &TokenInfo) -> String {
    let TokenInfo { id, user, project, scope, expires_unix_ms, .. } = token;
    let place = project.as_ref().map_or_else(|| "in all projects".to_owned(), |name| format!("only in project {name}"));
    let rights = if *scope == AccessLevel::Admin {
        "all permissions of that user".to_owned()
    } else {
        format!("the scope {}", serde_text(scope))
    };
    format!("token {id} acts as {user} {place}, with {rights}, until {}; it is not shown again", date(*expires_unix_ms))
}

fn token_table(all: &TokenList) -> String {
    if all.tokens.is_empty() {
        return "there are no tokens; create one with: fnode token create NAME".to_owned();
    }
    let row = |token: &TokenInfo| {
        let is_valid = now_unix_ms() < token.expires_unix_ms;
        let expires = if is_valid { date(token.expires_unix_ms) } else { "expired".to_owned() };
        let project = token.project.clone().unwrap_or_else(|| "(all)".to_owned());
        let scope = serde_text(&token.scope) + if token.secrets { ", secrets" } else { "" };
        [&token.id, &token.name, &token.user, &project, &scope, &expires].map(Cell::new).into()
    };
    table(&["id", "name", "user", "project", "scope", "expires"], all.tokens.iter().map(row))
}

pub(crate) async fn audit(mut client: Client, args: AuditArgs, output: Printer) -> Result<Exit, ClientError> {
    let filters = query(&[
        ("user", args.user.unwrap_or_default()),
        ("project", args.project.unwrap_or_default()),
        ("node", args.node.unwrap_or_default()),
        ("action", args.action.unwrap_or_default()),
        ("refused", args.refused.to_string()),
        ("within_s", args.within.map_or(0, |within| within.as_secs().max(1)).to_string()),
        ("limit", args.limit.to_string()),
    ]);
    output.finish(&client.get(&format!("/audit{filters}")).await?, audit_table)
}

fn audit_table(page: &AuditPage) -> String {
    if page.entries.is_empty() {
        let why = if page.is_on { "" } else { "; the audit begins with the first user, member, token or quota" };
        return format!("there are no such entries{why}");
    }
    let row = |entry: &AuditEntry| {
        let result = match entry.status {
            _ if !entry.refusal.is_empty() => format!("refused: {}", entry.refusal),
            0 => "unknown: the client left".to_owned(),
            1..400 => "done".to_owned(),
            status => format!("failed ({status})"),
        };
        let what =
            if entry.what.is_empty() { format!("{} {}", entry.action, entry.target) } else { entry.what.clone() };
        let what = if entry.count > 1 { format!("{} × {what}", entry.count) } else { what };
        let origin: Vec<&str> = [&entry.node, &entry.from, &entry.via]
            .into_iter()
            .map(String::as_str)
            .filter(|it| !it.is_empty())
            .collect();
        [&date(entry.unix_ms), &entry.user, &origin.join(", "), &entry.project, &what, &result].map(Cell::new).into()
    };
    table(&["time", "user", "from", "project", "what", "result"], page.entries.iter().map(row))
}
