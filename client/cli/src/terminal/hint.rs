//! Suggests the next step after an error. Suggested commands work exactly as they are printed.
//!
//! The parameter `doing` is the *error context*: the text that names the failed operation in the error message, or an empty string.

use std::env;
use std::path::{Path, PathBuf};

use hansa_client::{Applied, Error, ErrorKind};

use super::exit::{
    ACCESS, BACKUP, CONFLICT, CURSOR_FILE, ERASURE, LEVELS, LINKS, OF_TYPE, RESTORE, SITES,
    TABLE_IMPORT, TIME, TOPOLOGY,
};
use super::tls::TlsProblem;

/// The command that runs this program: `hansa` if the shell finds it, a `cargo run` command inside the repository where it was
/// built, and otherwise the path that it was started with.
pub(crate) fn invocation() -> String {
    let found = env::var_os("PATH").and_then(|path| {
        let mut folders = env::split_paths(&path);
        folders.find_map(|folder| folder.join("hansa").canonicalize().ok())
    });
    let ours = env::current_exe().and_then(|exe| exe.canonicalize());
    let here = env::current_dir().and_then(|folder| folder.canonicalize());
    let (ours, here) = (ours.unwrap_or_default(), here.unwrap_or_default());
    if found.is_some_and(|found| found == ours) {
        return "hansa".to_owned();
    }
    if repository(&ours).is_some_and(|repository| here.starts_with(repository)) {
        return match cfg!(debug_assertions) {
            true => "cargo run --".to_owned(),
            false => "cargo run --release --".to_owned(),
        };
    }
    // Use the name that started the program only if it includes a directory. A bare name would not work again, because the search of
    // PATH above did not find this program.
    let called = env::args_os().next().map(PathBuf::from);
    let called = called.filter(|path| path.components().nth(1).is_some());
    quoted(&called.unwrap_or(ours).to_string_lossy())
}

/// The repository whose `target/` contains the program. Cargo can run the program only inside that repository.
fn repository(program: &Path) -> Option<&Path> {
    let mut targets = program.ancestors().filter(|path| path.ends_with("target"));
    targets.find_map(|target| {
        let folder = target.parent()?;
        folder
            .join("client/cli/Cargo.toml")
            .is_file()
            .then_some(folder)
    })
}

/// Quotes a word for the shell, if necessary.
pub(crate) fn quoted(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-+".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', "'\\''"))
}

/// The end of a hint to delete the session file. It explains the consequences.
const ANEW: &str = "to start a new session; no data is lost, but the new session is not guaranteed to see what \
     the old session read and wrote";

/// The next step when a different consistency level would succeed. `call` is the SDK method that failed.
fn of_level(reason: &str, call: &str, hansa: &str) -> Option<String> {
    Some(match reason {
        "STRONG_ONLY" => {
            "this keyspace accepts only strong writes: repeat the write with --level strong"
                .to_owned()
        }
        "LEVEL_NOT_SUPPORTED" => {
            "repeat the command with a --level that this operation supports".to_owned()
        }
        // A stream has no bound. It waits for a restore, a copy of its history or a silent node, and the error says which.
        "TOO_STALE" if matches!(call, "changes" | "pull") => return None,
        "TOO_STALE" | "TOO_FAR" => format!(
            "read with --level eventual, or raise the bound if --level has one; \
                 `{hansa} status` shows the round-trip times"
        ),
        _ => return None,
    })
}

/// The next step in a regional keyspace, which only the node's message identifies.
fn of_regional(error: &Error) -> Option<&'static str> {
    let mentions = |text| error.message().contains(text);
    Some(match error.reason() {
        "STRONG_ONLY" if mentions("level regional") => "repeat the write with --level regional",
        "NOT_HERE" if mentions("level regional") => match error.retry_after() {
            None => "name one of those regions with --region",
            Some(_) => "retry when the key's replicas in this region are running",
        },
        "QUORUM_UNREACHABLE" if mentions("in the same region") => {
            "retry when a majority of the region's nodes is running"
        }
        _ => return None,
    })
}

/// The next step when a row cannot accept the written value.
fn of_value(reason: &str, hansa: &str) -> Option<String> {
    Some(match reason {
        "OVERFLOW" => {
            "use a smaller amount (BY): this amount would overflow the 64-bit counter".to_owned()
        }
        "BELOW_ZERO" => "subtract a smaller amount, or add to the quota first".to_owned(),
        "NOT_UNIQUE" => format!(
            "use another value, or first change the row that has it; `{hansa} index query KEYSPACE INDEX VALUE` finds that row"
        ),
        "BUNDLE_FULL" => {
            "delete registers that the bundle no longer needs, or use another partition key"
                .to_owned()
        }
        "TOO_MANY_SIBLINGS" => format!(
            "read the key (`{hansa} kv get ...`), merge its values, and write the result \
                 with --context"
        ),
        _ => return None,
    })
}

/// The next step after a transaction, where it differs from that of other requests.
fn of_transaction(error: &Error) -> Option<String> {
    if error.call() != "transact" {
        return None;
    }
    if error.applied() == Applied::Maybe {
        // The error already offers a retry or a read, and lacks only the ID.
        let id = quoted(&error.unfinished()?.to_string());
        return Some(format!(
            "add --request-id {id} to the same command, within ten minutes"
        ));
    }
    let next = match error.reason() {
        "CONDITION_FAILED" => {
            "check the failed items, then repeat the command with conditions that match them"
        }
        "WRONG_TYPE" if !error.failed_items().is_empty() => {
            "use `add` and `at_least` only on values that are decimal integers"
        }
        "OVERFLOW" => "use a smaller amount in `add`",
        "RESIDENCY" => "use keys with the same home regions, and an --endpoint in one of them",
        "QUORUM_UNREACHABLE" => "retry when a majority of the regions is reachable",
        "NOT_SERVED" => "finish upgrading all nodes, then repeat the command",
        "INVALID" | "LEVEL_NOT_SUPPORTED" => "correct the problem that the error describes",
        _ => return None,
    };
    Some(next.to_owned())
}

/// The next step after a call for an index, where it differs from that of other requests.
fn of_index(error: &Error, hansa: &str) -> Option<String> {
    let is_change = matches!(error.call(), "create_index" | "drop_index");
    if !is_change
        && !matches!(
            error.call(),
            "query_index" | "list_indexes" | "verify_index"
        )
    {
        return None;
    }
    if error.applied() == Applied::Maybe {
        return Some(
            "repeat the command; creating or dropping an index twice is harmless".to_owned(),
        );
    }
    Some(match (error.reason(), error.field()) {
        ("UNKNOWN_INDEX", _) => format!("list the existing indexes with `{hansa} index list`"),
        ("INDEX_BUILDING", _) => {
            format!("retry when `{hansa} index list` shows the index as ready")
        }
        ("INDEX_EXISTS", _) => format!(
            "choose another name, or first remove the existing index with `{hansa} index drop`"
        ),
        ("QUORUM_UNREACHABLE", _) if is_change => {
            "retry when a majority of the regions is reachable".to_owned()
        }
        ("NOT_SERVED", _) => "finish upgrading all nodes, then repeat the command".to_owned(),
        ("INVALID", "create.order_unencrypted") => {
            "to accept this, repeat the command with --order-unencrypted".to_owned()
        }
        ("INVALID", "match" | "order" | "prefix" | "range") if !is_change => {
            format!("compare the values with the index's fields in `{hansa} index list`")
        }
        _ => return None,
    })
}

/// The next step when a certificate, rather than the network or the node, prevented a connection.
fn of_certificate(error: &Error, hansa: &str) -> Option<String> {
    let is_unreachable = error.kind() == ErrorKind::Unreachable;
    Some(match TlsProblem::of(error.message())? {
        TlsProblem::ClientExpired if is_unreachable => {
            format!("renew this client's certificate with `{hansa} certs renew`")
        }
        TlsProblem::ClientInPlaintext => {
            "pass --certs or set HANSA_CERTS, and remove any http:// from the endpoints".to_owned()
        }
        TlsProblem::NodeInPlaintext if is_unreachable => {
            "this node does not use TLS: omit --certs and HANSA_CERTS, or write the endpoint with http://".to_owned()
        }
        TlsProblem::ClientRejected | TlsProblem::Closed if error.applied() == Applied::No => format!(
            "the node may have rejected this client's certificate: check that the cluster's CA issued the certificate in --certs, or \
             create a new one with `{hansa} certs user`; otherwise retry"
        ),
        TlsProblem::NodeExpired | TlsProblem::NodeUntrusted if is_unreachable => format!(
            "the node's certificate was rejected: check that --certs has the cluster's current \
             ca.crt, and run `{hansa} config check` on the node"
        ),
        _ => return None,
    })
}

/// The next step after an error about permissions, residency or erasure.
fn of_security(error: &Error, doing: &str, hansa: &str) -> Option<String> {
    let is_passing = error.applied() == Applied::Maybe
        || matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Conflict);
    Some(match (error.reason(), doing) {
        ("UNAUTHENTICATED", _) => {
            "provide credentials: set HANSA_CERTS, and either HANSA_USER or HANSA_TOKEN".to_owned()
        }
        ("ACCESS_DENIED", _) => {
            format!(
                "ask an administrator for a grant; users with the `access` permission can list \
                 grants with `{hansa} access show`"
            )
        }
        ("RESIDENCY", BACKUP) => {
            "run the backup in a region that the keyspace allows, or start a new backup that \
                 excludes the keyspace with --without"
                .to_owned()
        }
        ("RESIDENCY", _) => format!(
            "use an --endpoint in {}, and omit --stay",
            error.regions().join(" or ")
        ),
        (_, ACCESS) if is_passing => format!(
            "check the current rules with `{hansa} access show`, then run the command again"
        ),
        ("CONDITION_FAILED", TOPOLOGY) => {
            format!(
                "the topology was changed concurrently: review your change again with `{hansa} \
                 topology plan`"
            )
        }
        (_, TOPOLOGY) if is_passing => {
            format!(
                "check the current topology with `{hansa} topology show`, then run the command \
                 again"
            )
        }
        (_, ERASURE) if is_passing => {
            "run the command again when a majority of the home regions is reachable".to_owned()
        }
        _ => return None,
    })
}

/// The commands that write and read a keyspace's value type. `doing` describes the failed operation, and ends with that type.
fn fitting(doing: &str) -> Option<&'static str> {
    let (_, value_type) = doing.rsplit_once(OF_TYPE)?;
    Some(match value_type {
        "register" => "`kv put`, `get`, `cas` and `delete`",
        "counter" | "quota" => "`kv incr` and `get`",
        "set" => "`kv add`, `remove`, `contains` and `members`",
        "distinct" => "`kv add`, and `get` for the estimated count",
        "multi" => "`kv put --context` and `get`",
        "map" => "a `--field` option, or `kv fields` to list all fields",
        "bundle" => "`kv put`, `get` and `atomic`",
        _ => return None,
    })
}

/// The next step after a write with an unknown outcome.
fn after_unknown(error: &Error, has_request_id: bool) -> String {
    match error.unfinished() {
        _ if error.call() == "touch" => "repeat the command, which is always safe".to_owned(),
        Some(before) if has_request_id => format!(
            "repeat the command with --request-id {} so that the write takes effect only \
                 once; or {}",
            quoted(&before.to_string()),
            read_first()
        ),
        _ => read_first(),
    }
}

/// Suggests the next step after an error, in one line. `doing` is the error context of
/// [`Failure::Call`](crate::terminal::exit::Failure::Call). `has_request_id` says whether the command has the option `--request-id`.
pub(crate) fn next_step(error: &Error, doing: &str, has_request_id: bool) -> String {
    let hansa = invocation();
    if error.applied() == Applied::Maybe && doing == LINKS {
        return "repeat the command with the admin address that the demo printed; cutting or healing \
             twice is harmless"
            .to_owned();
    }
    if error.applied() == Applied::Maybe && doing == SITES {
        return format!(
            "check the site's state with `{hansa} site list`, and repeat the command if the site was not reset"
        );
    }
    if doing == LEVELS && error.kind() != ErrorKind::Unreachable {
        return format!(
            "check the current levels with `{hansa} keyspace list`, then run `{hansa} tune \
                 apply` again, first without --yes"
        );
    }
    if doing == TIME && !matches!(error.kind(), ErrorKind::Unreachable | ErrorKind::Denied) {
        return format!("show the current times with `{hansa} admin confirm-time`, without --yes");
    }
    if doing == CURSOR_FILE {
        return format!(
            "delete the cursor file, and start again with `{hansa} watch` or `{hansa} changes --from rows`"
        );
    }
    if let Some(next) = of_certificate(error, &hansa) {
        return next;
    }
    if let Some(next) = of_regional(error).filter(|_| error.applied() == Applied::No) {
        return next.to_owned();
    }
    if let Some(next) = of_transaction(error).or_else(|| of_index(error, &hansa)) {
        return next;
    }
    if let Some(again) = of_security(error, doing, &hansa).or_else(|| again(error, doing)) {
        return again;
    }
    if error.applied() == Applied::Maybe {
        return after_unknown(error, has_request_id);
    }
    let after = error
        .retry_after()
        .map(|time| format!(" in {} ms", time.as_millis()));
    let after = after.unwrap_or_default();
    let reason = error.reason();
    let next = of_session(reason, &after).or_else(|| of_level(reason, error.call(), &hansa));
    if let Some(next) = next.or_else(|| of_value(reason, &hansa)) {
        return next;
    }
    of_other(error, doing, &hansa, &after)
}

/// The next step for an error that was not applied and has no more specific hint.
fn of_other(error: &Error, doing: &str, hansa: &str, after: &str) -> String {
    match (error.reason(), error.kind()) {
        ("UNKNOWN_KEYSPACE", _) => {
            format!("list the existing keyspaces with `{hansa} keyspace list`")
        }
        ("WRONG_TYPE", _) => match fitting(doing) {
            Some(commands) => format!("for this keyspace type, use {commands}"),
            None => format!("check the keyspace's type with `{hansa} keyspace list`"),
        },
        ("CONTENDED", _) => {
            format!("retry{after}, or increase --timeout to wait longer for locked rows")
        }
        ("SITE_DIVERGED", _) => {
            format!("replace the site's data directory, as `{hansa} site reset --help` describes")
        }
        ("BACKLOG_FULL", _) => {
            format!("run `{hansa} check` to see why the node cannot send its writes, then retry")
        }
        ("QUORUM_UNREACHABLE", _) if doing == SITES => {
            "run the command again when a majority of the regions is reachable".to_owned()
        }
        ("QUORUM_UNREACHABLE", _) => {
            format!(
                "retry{after}, use --level eventual, or use --region to choose a region that \
                     can reach a majority"
            )
        }
        ("ACCESS_UNKNOWN", _) => format!(
            "if this command has no credentials, pass --certs or set HANSA_CERTS; otherwise retry, or run `{hansa} check` as root, \
             which shows whether regions are down or a new cluster has not formed yet"
        ),
        ("SHUTTING_DOWN", _) => {
            "try another node: give several addresses with --endpoint, and omit --stay".to_owned()
        }
        ("NOT_SERVED", _) => {
            "check the address: use --endpoint for a node, and --admin for the links of a \
                 demo"
                .to_owned()
        }
        (_, ErrorKind::Unreachable) if doing == LINKS => {
            format!(
                "start a demo (`{hansa} demo`), or give its admin address with --admin or \
                 HANSA_DEMO_ADMIN"
            )
        }
        (_, ErrorKind::Unreachable) => format!(
            "start a cluster (`{hansa} demo`), or give the addresses of a running cluster \
                 with --endpoint, HANSA_ENDPOINTS or `{hansa} context`"
        ),
        (_, ErrorKind::Conflict) if doing == CONFLICT => {
            format!(
                "the key was written after the conflict: check its value (`{hansa} kv get \
                     ...`), and use --force to overwrite it"
            )
        }
        (_, ErrorKind::Conflict) if error.current().is_some() => {
            "check the current value, then repeat the command with a condition that matches it"
                .to_owned()
        }
        (_, ErrorKind::Conflict) => {
            "read the row again, then repeat the command with its current etag".to_owned()
        }
        (_, ErrorKind::Invalid) => match option_of(error.field(), doing) {
            Some(option) => format!("correct {option}"),
            None => "correct the problem that the error describes".to_owned(),
        },
        (_, ErrorKind::Denied) => "ask an administrator for permission to do this".to_owned(),
        (_, ErrorKind::Overloaded | ErrorKind::Unavailable) => format!("retry{after}"),
        (_, ErrorKind::Corrupt) => {
            format!("run `{hansa} check`, which says whether the node heals itself or what to do")
        }
        _ => "report this error as a bug".to_owned(),
    }
}

/// The next step after a session error.
fn of_session(reason: &str, after: &str) -> Option<String> {
    Some(match reason {
        "SESSION_UNAVAILABLE" => {
            format!(
                "retry{after}; if a region or node that the session used is down, retry when it is back, or repeat the command with \
                 --level eventual or a new --session file, both of which can miss the session's last writes"
            )
        }
        "SESSION_LOST" => {
            "reread the data that you depend on, then repeat the command; the session remains \
             usable"
                .to_owned()
        }
        "SESSION_TOKEN_OTHER_CLUSTER" => {
            "the session belongs to another cluster: use a different --session file, or \
                 delete this file"
                .to_owned()
        }
        "SESSION_TOKEN_MALFORMED" => format!("delete the --session file {ANEW}"),
        "SESSION_TOKEN_NEWER" => {
            format!(
                "use the newer Hansa version that wrote the session, or delete the --session \
                 file {ANEW}"
            )
        }
        _ => return None,
    })
}

/// The next step after a signal stopped a command.
pub(crate) fn after_signal(applied: Applied, doing: &str) -> Option<String> {
    let rerun = why_rerun_is_safe(doing).map(|why| format!("run the same command again: {why}"));
    rerun.or_else(|| (applied == Applied::Maybe).then(read_first))
}

fn read_first() -> String {
    let hansa = invocation();
    format!("read the key (`{hansa} kv get ...`) to decide whether to repeat the write")
}

/// Explains why it is safe to run a backup, a restore or the import of a table again.
fn why_rerun_is_safe(doing: &str) -> Option<&'static str> {
    match doing {
        BACKUP => Some("the backup continues with the missing shards"),
        TABLE_IMPORT => Some("items that were already imported are not written again"),
        RESTORE => Some(
            "rows that were already restored are not changed. To abandon the restore instead, run `hansa backup abandon`",
        ),
        _ => None,
    }
}

/// The next step after one of those commands failed.
fn again(error: &Error, doing: &str) -> Option<String> {
    let first = match error.reason() {
        "CLOCK_OUT_OF_BOUNDS" => "correct the system clock, then ",
        "NOT_HERE" => "start the unreachable nodes that store the remaining shards, then ",
        _ => "",
    };
    let what = why_rerun_is_safe(doing)?;
    Some(format!("{first}run the same command again: {what}"))
}

/// The command-line option that sets a request field or a client setting.
fn option_of(field: &str, doing: &str) -> Option<&'static str> {
    Some(match field {
        "keyspace" => "the KEYSPACE argument",
        "key" | "sort" => "the KEY argument or --sort",
        "value" => "the VALUE argument or --file",
        "element" => "the ELEMENT argument",
        "field" => "--field",
        "context" => "--context, which must be the etag returned by a `get`",
        "change" => "the BY argument",
        "sort_prefix" => "--prefix",
        "page_size" => "--limit",
        "slice" | "slices" => "--slice",
        "start_after" | "start_after.key" => "--start-after",
        "start_after.sort" => "--start-after-sort",
        "start_after.order" => "--start-after-order",
        "expect" | "expect_etag" => "the condition (--if-etag, --if-value or --if-absent)",
        "options.level"
        | "options.max_staleness_ms"
        | "options.wishes"
        | "options.wishes.level"
        | "options.wishes.max_staleness_ms" => "--level or HANSA_LEVEL",
        "options.ack_regions" => "--ack-regions",
        "options.deadline_ms" => "--timeout or HANSA_TIMEOUT",
        "options.session_token" => "--session",
        "endpoint" if doing == LINKS => "--admin or HANSA_DEMO_ADMIN",
        "endpoint" => "--endpoint or HANSA_ENDPOINTS",
        "certs" => "--certs and --user, or HANSA_CERTS and HANSA_USER",
        "region" if doing == LINKS => "the NAME argument, which must be a region",
        "region" => "--region or HANSA_REGION",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use hansa_client::Client;
    use hansa_client::fake::{Cluster, Fault};

    use super::*;

    #[test]
    fn request_id_is_suggested_only_for_a_command_that_has_the_option() {
        let cluster = Cluster::start(&["us-east"]).unwrap();
        cluster.nodes[0].fault(Fault::Refuse {
            reason: "UNKNOWN_OUTCOME",
            code: 14,
            applied: Applied::Maybe,
            retry_after_ms: 0,
        });
        let error = tokio::runtime::Runtime::new().unwrap().block_on(async {
            let builder = Client::builder().endpoint("us-east", cluster.nodes[0].url());
            let client = builder.build().await.unwrap();
            client.increment("stock", "TEA", 5).await.unwrap_err()
        });
        assert!(next_step(&error, "", true).contains("--request-id"));
        assert!(!next_step(&error, "", false).contains("--request-id"));
        assert!(next_step(&error, TABLE_IMPORT, false).starts_with("run the same command again"));
    }

    #[test]
    fn repository_is_found_only_for_a_program_in_its_target_directory() {
        let folder = tempfile::tempdir().unwrap();
        let manifest = folder.path().join("client/cli/Cargo.toml");
        let program = folder.path().join("target/release/hansa");
        assert_eq!(repository(&program), None);
        std::fs::create_dir_all(manifest.parent().unwrap()).unwrap();
        std::fs::write(manifest, "").unwrap();
        assert_eq!(repository(&program), Some(folder.path()));
        assert_eq!(repository(&folder.path().join("bin/hansa")), None);
    }

    #[test]
    fn hint_for_too_stale_suggests_another_level_only_for_reads() {
        let hint = |call| of_level("TOO_STALE", call, "hansa");
        assert!(hint("get").unwrap().contains("--level eventual"));
        assert_eq!((hint("changes"), hint("pull")), (None, None));
    }

    #[test]
    fn a_quoted_path_is_a_single_shell_word() {
        assert_eq!(quoted("./bin/hansa-0.1"), "./bin/hansa-0.1");
        assert_eq!(quoted("/my $a's/hansa"), "'/my $a'\\''s/hansa'");
    }
}
