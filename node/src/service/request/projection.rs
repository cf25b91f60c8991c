//! Applies a [`Projection`] to a request and its reply, including the cursor of a change stream and the deliveries of a consumer.

use hansa_consistency::key::Order;
use hansa_proto::v1;
use hansa_proto::v1::changes_request::From as Start;
use hansa_proto::v1::pipe_reply::Body as Reply;
use hansa_proto::v1::pipe_request::Body as RequestBody;

use crate::access::grant::KeyPrefixes;
use crate::failure::Failure;
use crate::service::Service;
use crate::service::kv::projection::Projection;
use crate::service::streams::consumers::Spec;

impl Service {
    /// Rejects a request that would read or write a hidden field, and moves its cursor out of hidden fields.
    pub(super) fn check_fields(
        &self,
        projection: &Projection<'_>,
        body: &mut RequestBody,
    ) -> Result<(), Failure> {
        projection.check_request(body)?;
        if let RequestBody::Changes(stream) = body
            && let Some(Start::Cursor(cursor)) = &mut stream.from
        {
            self.project_cursor(projection, &stream.keyspace, cursor)?;
        }
        Ok(())
    }

    /// Removes the hidden fields from the reply to `body`. A pull uses `Service::project_pull` instead.
    pub(super) fn project(
        &self,
        projection: &Projection<'_>,
        body: &RequestBody,
        reply: &mut Reply,
    ) -> Result<(), Failure> {
        projection.project_reply(body, reply)?;
        if let (RequestBody::Changes(stream), Reply::Changes(page)) = (body, reply) {
            self.project_cursor(projection, &stream.keyspace, &mut page.cursor)?;
        }
        Ok(())
    }

    /// Moves the cursor of a stream that is listing the existing rows out of the hidden fields of a map.
    fn project_cursor(
        &self,
        projection: &Projection<'_>,
        keyspace: &str,
        cursor: &mut String,
    ) -> Result<(), Failure> {
        if !projection.is_map {
            return Ok(());
        }
        self.move_place(keyspace, cursor, |place| {
            projection.skip_hidden(place, Order::Ascending)
        })
    }

    /// Projects the deliveries of a pull. Changes of hidden map fields are acknowledged here, or they would block their keys forever.
    pub(super) fn project_pull(
        &self,
        projection: &Projection<'_>,
        pull: &v1::PullRequest,
        spec: &Spec,
        page: &mut v1::PullReply,
    ) -> Result<(), Failure> {
        let unsent = self.unsent(pull, page);
        projection.check_dead_letter_access(
            &pull.consumer,
            &spec.key_prefix,
            &spec.dead_letters,
        )?;
        unsent.keep();
        let hidden = projection.project_deliveries(&spec.key_prefix, page);
        if !hidden.is_empty() {
            let request = v1::AckRequest {
                keyspace: pull.keyspace.clone(),
                consumer: pull.consumer.clone(),
                done: hidden,
                ..v1::AckRequest::default()
            };
            self.ack(request, &KeyPrefixes::all())?;
        }
        Ok(())
    }
}
