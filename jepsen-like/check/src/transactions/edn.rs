//! Exports the list-append transactions of a history for Elle's `list-append` checker.

use std::io::{self, BufWriter, Write};

use super::history::{History, Outcome, Transaction};

impl History {
    /// Writes an invocation and a completion for each list-append transaction, in time order. Returns the number of lines.
    ///
    /// # Errors
    /// Fails if the writer fails.
    pub fn write_edn(&self, writer: impl Write) -> io::Result<usize> {
        let mut events = Vec::new();
        for (position, it) in self.transactions.iter().enumerate() {
            if !operations(it, false).is_empty() {
                events.push((it.invoke_ns, false, position));
                events.push((it.complete_ns.max(it.invoke_ns), true, position));
            }
        }
        // At equal times, invocations come first, because such transactions are concurrent.
        events.sort_unstable();
        let mut writer = BufWriter::new(writer);
        for (index, &(time, is_completion, position)) in events.iter().enumerate() {
            let transaction = &self.transactions[position];
            let kind = match (is_completion, transaction.outcome) {
                (false, _) => "invoke",
                (true, Outcome::Ok) => "ok",
                (true, Outcome::Fail) => "fail",
                (true, Outcome::Unknown) => "info",
            };
            // A process must not continue after `:info`, so each transaction has its own process: its line number.
            let (value, process) = (operations(transaction, is_completion), position + 1);
            writeln!(
                writer,
                "{{:type :{kind}, :f :txn, :value [{value}], :process {process}, :time {time}, :index {index}}}"
            )?;
        }
        writer.flush()?;
        Ok(events.len())
    }
}

/// Omits the reads that have no result, because Elle would take `nil` for an empty list.
fn operations(transaction: &Transaction, with_results: bool) -> String {
    let mut operations = Vec::new();
    for access in transaction.accesses() {
        let key = access.key;
        if let (Outcome::Ok, Some(list)) = (transaction.outcome, &access.read) {
            let elements: Vec<String> = list.iter().map(u64::to_string).collect();
            operations.push(match with_results {
                true => format!("[:r {key} [{}]]", elements.join(" ")),
                false => format!("[:r {key} nil]"),
            });
        }
        operations.extend(access.append.map(|it| format!("[:append {key} {it}]")));
    }
    operations.join(" ")
}
