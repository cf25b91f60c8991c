//! `hansa admin compact`: makes nodes return the disk space of deleted and overwritten data now.

use std::time::Duration;

use clap::Args;
use hansa_client::admin::CompactReply;
use hansa_client::{Admin, Error};
use serde_json::json;

use crate::commands::data::backup::size;
use crate::connect::options::ConnectionOptions;
use crate::connect::{answered, poll_until, query_all, unanswered};
use crate::terminal::exit::{Code, Failure, code_after_printing};
use crate::terminal::output::Output;
use crate::terminal::parse::ttl;

#[derive(Args, Clone, Debug)]
pub(crate) struct CompactArgs {
    /// Maximum time to wait, such as 30s, 10m or 2h; the compaction continues afterward
    #[arg(long, value_name = "TIME", value_parser = ttl, default_value = "1h")]
    wait: Duration,
    #[command(flatten)]
    pub(crate) reach: ConnectionOptions,
}

async fn compact(admin: Admin, wait: Duration) -> Result<CompactReply, Error> {
    admin.compact(true).await?;
    let has_ended =
        |reply: &Result<CompactReply, Error>| !reply.as_ref().is_ok_and(|it| it.running);
    poll_until(wait, has_ended, || admin.compact(false)).await
}

/// Describes a node's result, and says whether the compaction is complete.
fn outcome(reply: &CompactReply) -> (String, bool) {
    match reply.before_bytes {
        _ if reply.running => ("still compacting".to_owned(), false),
        None => (
            "the node restarted before it finished; run the command again".to_owned(),
            false,
        ),
        Some(_) if !reply.error.is_empty() => (format!("cannot compact: {}", reply.error), false),
        Some(before) => (
            format!("{} before, {} after", size(before), size(reply.after_bytes)),
            true,
        ),
    }
}

pub(crate) async fn run(output: Output, args: &CompactArgs) -> Result<Code, Failure> {
    let wait = args.wait;
    let answers = query_all(&args.reach, move |admin| compact(admin, wait)).await;
    if answers.iter().all(|(_, answer)| answer.is_err()) {
        return answered(answers).map(|_| Code::Unreachable);
    }
    let (mut text, mut nodes, mut code) = (String::new(), Vec::new(), Code::Ok);
    for (url, answer) in &answers {
        let (name, (said, is_complete)) = match answer {
            Ok(reply) => (&reply.node, outcome(reply)),
            Err(error) => (url, (error.to_string(), false)),
        };
        text += &format!("{name}: {said}\n");
        code = if is_complete { code } else { Code::No };
        nodes.push(match answer {
            Ok(it) => {
                json!({"node": it.node, "complete": is_complete, "before_bytes": it.before_bytes,
                "after_bytes": it.before_bytes.map(|_| it.after_bytes), "message": said})
            }
            Err(error) => unanswered(url, error),
        });
    }
    code_after_printing(output.either(&json!({"nodes": nodes}), &text), code)
}
