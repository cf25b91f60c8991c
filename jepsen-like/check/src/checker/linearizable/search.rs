//! The search for a linearization: the algorithm of Wing and Gong 1993, with the memoization of Lowe 2017.
//!
//! The search handles only completed calls, and is independent of the value type. A [`Model`] supplies the states that
//! each call can lead to, and accounts for operations with an unknown outcome.

use std::collections::HashSet;
use std::hash::Hash;

/// The interval in which a call took effect, ends included.
#[derive(Clone, Copy, Debug)]
pub(in crate::checker) struct Span {
    pub(in crate::checker) invoke: u64,
    pub(in crate::checker) complete: u64,
}

/// A sequential object together with its environment.
pub(in crate::checker) trait Model {
    type State: Clone + Eq + Hash;

    fn start(&self) -> Self::State;

    /// Whether `call` itself never changes the state.
    fn is_read(&self, call: usize) -> bool;

    /// The search tries calls with lower ranks first. Ranks do not affect the result, but ranks that match the real
    /// order avoid backtracking.
    fn rank(&self, call: usize) -> u32;

    /// Appends to `next` every state that can result if `call` is next in the order. Environment effects invoked at or
    /// before `bound` may come first. If a read agrees with `state`, then `state` must be the only result, because
    /// applying an environment effect before it is observed gains nothing.
    fn step(&self, state: &Self::State, call: usize, bound: u64, next: &mut Vec<Self::State>);
}

/// The result of a search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::checker) enum SearchResult {
    /// A valid order exists.
    Order,
    /// No valid order exists. `stuck` lists the calls that could not extend the longest order found.
    None { stuck: Vec<usize> },
    /// The budget of states ran out.
    Budget,
}

impl SearchResult {
    /// The calls that could not be next, if there is no order.
    pub(in crate::checker) fn stuck(&self) -> &[usize] {
        match self {
            Self::None { stuck } => stuck,
            Self::Order | Self::Budget => &[],
        }
    }
}

/// A set of calls: all calls before `base`, and some later calls.
#[derive(Clone, PartialEq, Eq, Hash)]
struct LinearizedCalls {
    base: usize,
    bits: Vec<u64>,
}

impl LinearizedCalls {
    fn contains(&self, call: usize) -> bool {
        let Some(at) = call.checked_sub(self.base) else {
            return true;
        };
        self.bits
            .get(at / 64)
            .is_some_and(|word| word >> (at % 64) & 1 == 1)
    }

    fn count(&self) -> usize {
        self.base
            + self
                .bits
                .iter()
                .map(|word| word.count_ones() as usize)
                .sum::<usize>()
    }

    /// Returns the set with `call` added, in a canonical form so that equal sets compare equal.
    fn with(&self, call: usize) -> Self {
        let mut done = self.clone();
        let at = call - self.base;
        if done.bits.len() <= at / 64 {
            done.bits.resize(at / 64 + 1, 0);
        }
        done.bits[at / 64] |= 1 << (at % 64);
        let full = done
            .bits
            .iter()
            .take_while(|word| **word == u64::MAX)
            .count();
        done.bits.drain(..full);
        done.base += full * 64;
        let ones = done.bits.first().map_or(0, |word| word.trailing_ones());
        if ones > 0 {
            let mut carry = 0;
            for word in done.bits.iter_mut().rev() {
                let low = *word << (64 - ones);
                *word = *word >> ones | carry;
                carry = low;
            }
            done.base += ones as usize;
        }
        while done.bits.last() == Some(&0) {
            done.bits.pop();
        }
        done
    }
}

/// Returns the calls that may be next, sorted by rank and then by completion, and the time by which one of them must
/// have taken effect.
fn candidates(calls: &[Span], model: &impl Model, done: &LinearizedCalls) -> (Vec<usize>, u64) {
    let mut bound = u64::MAX;
    let mut open = Vec::new();
    for (call, span) in calls.iter().enumerate().skip(done.base) {
        if span.invoke > bound {
            break;
        }
        if !done.contains(call) {
            bound = bound.min(span.complete);
            open.push(call);
        }
    }
    // The bound fell while the list grew.
    open.retain(|&call| calls[call].invoke <= bound);
    open.sort_by_key(|&call| (model.rank(call), calls[call].complete, call));
    (open, bound)
}

/// Searches for an order of `calls` (sorted by invocation) that the model allows and that respects real time, and
/// visits at most `budget` states. `budget` is lowered by what was used.
pub(in crate::checker) fn search<M: Model>(
    calls: &[Span],
    model: &M,
    budget: &mut u64,
) -> SearchResult {
    let start = (
        LinearizedCalls {
            base: 0,
            bits: Vec::new(),
        },
        model.start(),
    );
    let mut visited = HashSet::from([start.clone()]);
    let mut stack = vec![start];
    let mut deepest = (0, Vec::new());
    let mut next = Vec::new();
    while let Some((done, state)) = stack.pop() {
        let count = done.count();
        if count == calls.len() {
            return SearchResult::Order;
        }
        let (open, bound) = candidates(calls, model, &done);
        let mut branches = Vec::new();
        let mut stuck = Vec::new();
        for &call in &open {
            next.clear();
            model.step(&state, call, bound, &mut next);
            if next.is_empty() {
                stuck.push(call);
            }
            let still = model.is_read(call) && next.first() == Some(&state);
            if still {
                // A read that agrees with the state can always go first. Any valid order stays valid when the read
                // moves to its front, so no other branch is needed.
                branches.clear();
            }
            branches.extend(next.drain(..).map(|state| (done.with(call), state)));
            if still {
                break;
            }
        }
        if branches.is_empty() && (count > deepest.0 || deepest.1.is_empty()) {
            deepest = (count, stuck);
        }
        for branch in branches.into_iter().rev() {
            if *budget == 0 {
                return SearchResult::Budget;
            }
            *budget -= 1;
            if visited.insert(branch.clone()) {
                stack.push(branch);
            }
        }
    }
    SearchResult::None { stuck: deepest.1 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_sets_are_equal_values() {
        let empty = LinearizedCalls {
            base: 0,
            bits: Vec::new(),
        };
        let mut forward = empty.clone();
        for call in 0..200 {
            forward = forward.with(call);
        }
        let mut backward = empty;
        for call in (0..200).rev() {
            assert!(!backward.contains(call));
            backward = backward.with(call);
            assert!(backward.contains(call));
        }
        assert!(forward == backward && forward.base == 200 && forward.bits.is_empty());
        let gap = forward.with(203);
        assert!(gap.contains(203) && !gap.contains(202) && gap.count() == 201);
        assert!(gap.with(201).with(200).with(202).base == 204);
    }
}
