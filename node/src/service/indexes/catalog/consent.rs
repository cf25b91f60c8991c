//! The *consent* to store values unencrypted, which is the option `order_unencrypted`. An existing index can gain it, but never loses it.

use super::{Catalog, Definition, Field};

impl Definition {
    /// Whether the keys of the entries contain parts of values.
    pub(in crate::service::indexes) fn orders_by_value(&self) -> bool {
        self.ordered.iter().any(Field::reads_value)
    }
}

impl Catalog {
    /// Gives consent to the selected indexes that need it. Returns whether there were any.
    pub(in crate::service::indexes) fn add_consent(
        &mut self,
        is_selected: impl Fn(&Definition) -> bool,
    ) -> bool {
        let mut is_changed = false;
        for definition in &mut self.definitions {
            if definition.lacks_unencrypted_consent() && is_selected(definition) {
                definition.order_unencrypted = true;
                is_changed = true;
            }
        }
        is_changed
    }

    /// Copies the consent of a repeated creation to the existing index. Returns whether that index lacked it.
    pub(in crate::service::indexes) fn add_consent_of(&mut self, repeated: &Definition) -> bool {
        repeated.order_unencrypted
            && self.add_consent(|it| it.keyspace == repeated.keyspace && it.name == repeated.name)
    }
}
