//! The JSON object of a response. Each item is written as soon as it is read, so that a response never holds several items as trees.

use serde::Serialize;

pub(crate) struct Response(Vec<u8>);

impl Default for Response {
    fn default() -> Response {
        Response(vec![b'{'])
    }
}

impl Response {
    pub(crate) fn of(name: &str, value: impl Serialize) -> Response {
        Response::default().with(name, Some(value))
    }

    /// A response whose only member has a value that is valid JSON. It takes one allocation.
    pub(crate) fn of_json(name: &str, json: &[u8]) -> Response {
        let mut bytes = Vec::with_capacity(r#"{"":}"#.len() + name.len() + json.len());
        bytes.push(b'{');
        Response(bytes).with_json(name, json)
    }

    /// Adds a member, unless its value is `None`.
    pub(crate) fn with(mut self, name: &str, value: Option<impl Serialize>) -> Response {
        if let Some(value) = value {
            self.name(name);
            self.push(&value);
        }
        self
    }

    /// Adds a member whose value is valid JSON.
    pub(crate) fn with_json(mut self, name: &str, json: &[u8]) -> Response {
        self.name(name);
        self.push_json(json);
        self
    }

    pub(crate) fn begin_list(&mut self, name: &str) {
        self.name(name);
        self.0.push(b'[');
    }

    pub(crate) fn end_list(&mut self) {
        self.0.push(b']');
    }

    pub(crate) fn begin_object(&mut self, name: &str) {
        self.name(name);
        self.0.push(b'{');
    }

    pub(crate) fn end_object(&mut self) {
        self.0.push(b'}');
    }

    /// Adds an element to the open list.
    pub(crate) fn push(&mut self, value: &impl Serialize) {
        self.separate();
        // Values with string keys can always be written to memory.
        let _ = serde_json::to_writer(&mut self.0, value);
    }

    /// Adds an element that is valid JSON to the open list.
    pub(crate) fn push_json(&mut self, json: &[u8]) {
        self.separate();
        // The further byte can close the response.
        self.0.reserve(json.len() + 1);
        self.0.extend_from_slice(json);
    }

    /// The size of the JSON so far.
    pub(crate) fn bytes(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn finish(mut self) -> Vec<u8> {
        self.end_object();
        self.0
    }

    fn name(&mut self, name: &str) {
        self.push(&name);
        self.0.push(b':');
    }

    fn separate(&mut self) {
        if !matches!(self.0.last(), Some(b'{' | b'[' | b':')) {
            self.0.push(b',');
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_of_one_item_has_its_exact_size() {
        let json = Response::of_json("Item", b"{}").finish();
        assert_eq!(json, br#"{"Item":{}}"#);
        assert_eq!(json.capacity(), json.len());
    }

    #[test]
    fn response_separates_its_members_and_elements() {
        assert_eq!(Response::default().finish(), b"{}");
        let mut response = Response::of("a", "[").with("absent", None::<u8>);
        response.begin_object("b");
        response.begin_list("empty");
        response.end_list();
        response.begin_list("c:\"");
        response.push(&1);
        response.push_json(b"{}");
        response.end_list();
        response.end_object();
        assert_eq!(
            String::from_utf8(response.with_json("d", b"[]").finish()).unwrap(),
            r#"{"a":"[","b":{"empty":[],"c:\"":[1,{}]},"d":[]}"#
        );
    }
}
