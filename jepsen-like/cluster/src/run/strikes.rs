//! Injects a round's faults on schedule, and records them and their effects in the history.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hansa_jepsen_check::history::Record;
use hansa_jepsen_check::nemesis::{
    Action, Data, Effect, Layout, Nemesis, NodeIndex, Plan, Planned, Refused, Situation,
};

use super::forgive::Loss;
use super::gauge::Gauge;
use super::load::RoundState;
use super::shipping::Shipping;
use crate::target::{RunClock, Target};

/// The result of executing a fault plan.
#[derive(Debug, Default)]
pub(super) struct InjectedFaults {
    /// How often each kind of fault was injected and took effect.
    pub(super) strikes: BTreeMap<Nemesis, u64>,
    /// How often each kind of fault was injected without effect, because its target was missing or already in that
    /// state.
    pub(super) vain: BTreeMap<Nemesis, u64>,
    /// The kinds of fault that are not supported here, each with its missing prerequisite.
    pub(super) not_here: BTreeMap<Nemesis, String>,
    /// The actions that failed, which indicate a problem in the harness.
    pub(super) failed: Vec<String>,
    /// The disks that lost synced data.
    pub(super) destroyed: Vec<Loss>,
    /// The nodes that were cloned.
    pub(super) cloned: BTreeSet<NodeIndex>,
}

impl InjectedFaults {
    /// Returns the nodes that may have lost data, and are therefore not required to serve requests.
    pub(super) fn spoilt(&self) -> BTreeSet<NodeIndex> {
        let destroyed = self.destroyed.iter().map(|loss| loss.node);
        destroyed.chain(self.cloned.iter().copied()).collect()
    }
}

/// The faults in progress, by kind.
#[derive(Debug, Default)]
struct Tally(BTreeMap<Nemesis, Strike>);

/// The effects of one fault so far.
#[derive(Debug, Default)]
struct Strike {
    /// Whether any of its actions changed something.
    changed: bool,
    /// Whether a data fault found no data to affect. A power cut that loses nothing is only a kill.
    missed: bool,
}

impl Tally {
    fn note(&mut self, struck: &mut InjectedFaults, planned: &Planned, effect: Effect) {
        if planned.begins {
            self.close(struck, planned.of);
            self.0.insert(planned.of, Strike::default());
        }
        // Healing actions do not count as effects, and an abandoned fault has no entry.
        let strike = self.0.get_mut(&planned.of);
        if let Some(strike) = strike.filter(|_| !planned.action.heals()) {
            let nothing = effect == Effect::Nothing;
            // If the load ends before the old copy is restored, the fault was only a restart.
            let prepares = planned.of == Nemesis::OldCopy
                && !matches!(planned.action, Action::Data(_, Data::Restore));
            strike.changed |= !nothing && !prepares;
            strike.missed |= nothing && matches!(planned.action, Action::Data(..));
        }
    }

    fn close(&mut self, struck: &mut InjectedFaults, kind: Nemesis) {
        if let Some(strike) = self.0.remove(&kind) {
            let counts = match strike.changed && !strike.missed {
                true => &mut struck.strikes,
                false => &mut struck.vain,
            };
            *counts.entry(kind).or_default() += 1;
        }
    }

    /// Counts the faults that are still in progress.
    fn close_all(mut self, struck: &mut InjectedFaults) {
        let kinds: Vec<Nemesis> = self.0.keys().copied().collect();
        for kind in kinds {
            self.close(struck, kind);
        }
    }
}

/// Executes a plan and samples resource use until the load ends. The plan's times are multiplied by `pressed`, which is
/// between 0 and 1.
pub(super) async fn carry_out<T: Target>(
    plan: &Plan,
    target: &mut T,
    desk: &RoundState,
    clock: RunClock,
    until: Duration,
    pressed: f64,
) -> InjectedFaults {
    let mut gauge = Gauge::new(until);
    let layout = target.layout();
    let names = names(target, layout);
    let mut situation = Situation::new(layout);
    let mut shipping = Shipping::new(layout);
    let (mut struck, mut tally) = (InjectedFaults::default(), Tally::default());
    if !target.brings_faults() {
        // The state of this target's network is unknown, so no fault lines are recorded.
        for planned in plan.planned() {
            if let Err(Refused::NotHere(why)) = target.act(planned.action).await {
                struck.not_here.insert(planned.of, why);
            }
        }
        gauge.wait(target, desk, clock, until).await;
        return struck;
    }
    desk.record(line(None, false, &situation, &names, clock));
    for kind in plan.idle() {
        let why = "more nodes or a longer round: this plan has no place for it";
        struck.not_here.insert(kind, why.to_owned());
    }
    for planned in plan.planned() {
        let due = planned.at.mul_f64(pressed);
        gauge.wait(target, desk, clock, due).await;
        if clock.elapsed() >= until {
            break;
        }
        // Skip an unsupported kind of fault, but still heal any part of it that has begun.
        if struck.not_here.contains_key(&planned.of) && !planned.action.heals() {
            continue;
        }
        // Record a fault before it is injected, and its end after it has healed.
        let mut after = situation.clone();
        after.apply(&planned.action, clock.elapsed());
        let ends = planned.action.heals();
        if !ends {
            desk.record(line(Some(planned), false, &after, &names, clock));
        }
        let began_ns = clock.now_ns();
        let done = target.act(planned.action).await;
        match done {
            Ok(effect) => {
                situation = after;
                tally.note(&mut struck, planned, effect);
                let now_ns = clock.now_ns();
                shipping.apply(&planned.action, began_ns, now_ns);
                note(&mut struck, planned, &shipping, now_ns);
            }
            Err(Refused::NotHere(why)) => {
                tally.0.remove(&planned.of);
                struck.strikes.remove(&planned.of);
                struck.vain.remove(&planned.of);
                struck.not_here.entry(planned.of).or_insert(why);
            }
            Err(Refused::Failed(why)) => struck.failed.push(format!("{}: {why}", planned.action)),
        }
        if ends || struck.not_here.contains_key(&planned.of) {
            desk.record(line(Some(planned), false, &situation, &names, clock));
        }
    }
    tally.close_all(&mut struck);
    gauge.wait(target, desk, clock, until).await;
    struck
}

/// Returns the history line that marks all faults as healed, or `None` if the harness does not control the faults.
pub(super) fn healed<T: Target>(target: &T, clock: RunClock) -> Option<Record> {
    let layout = target.layout();
    let (situation, names) = (Situation::new(layout), names(target, layout));
    let line = line(None, true, &situation, &names, clock);
    target.brings_faults().then_some(line)
}

fn note(struck: &mut InjectedFaults, planned: &Planned, shipping: &Shipping, now_ns: u64) {
    match planned.action {
        Action::Data(node, data) if data.destroys() => {
            struck.destroyed.push(Loss {
                node,
                shipped_before_ns: shipping.shipped_before(node, now_ns),
                when_ns: now_ns,
            });
        }
        Action::Clone(node) => {
            struck.cloned.insert(node);
        }
        _ => {}
    }
}

fn names<T: Target>(target: &T, layout: Layout) -> Vec<String> {
    let regions = 0..layout.regions;
    regions.map(|it| target.region_name(it)).collect()
}

/// Returns a history line with an action and the resulting availability requirement of each region.
fn line(
    planned: Option<&Planned>,
    ended: bool,
    situation: &Situation,
    names: &[String],
    clock: RunClock,
) -> Record {
    let now = clock.now_ns();
    situation.event(names, planned, ended).record(now, now)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tallies actions with their effects. The first action begins the fault.
    fn struck(kind: Nemesis, actions: &[(Action, Effect)]) -> (u64, u64) {
        let (mut struck, mut tally) = (InjectedFaults::default(), Tally::default());
        for (at, (action, effect)) in actions.iter().enumerate() {
            let planned = Planned {
                at: Duration::ZERO,
                action: *action,
                of: kind,
                begins: at == 0,
            };
            tally.note(&mut struck, &planned, *effect);
        }
        tally.close_all(&mut struck);
        let count = |of: &BTreeMap<Nemesis, u64>| of.values().sum();
        (count(&struck.strikes), count(&struck.vain))
    }

    #[test]
    fn ineffective_fault_is_counted_separately() {
        use Effect::{Changed, Nothing};
        let (kill, start) = (Action::Kill(0), Action::Start(0));
        assert_eq!(
            struck(Nemesis::Kill, &[(kill, Changed), (start, Changed)]),
            (1, 0)
        );
        assert_eq!(
            struck(Nemesis::Kill, &[(kill, Nothing), (start, Changed)]),
            (0, 1)
        );
        let drop = Action::Data(0, Data::DropUnsynced);
        let cut = |lost| [(kill, Changed), (drop, lost), (start, Changed)];
        assert_eq!(struck(Nemesis::PowerCut, &cut(Changed)), (1, 0));
        assert_eq!(
            struck(Nemesis::PowerCut, &cut(Nothing)),
            (0, 1),
            "a kill and no more"
        );
        assert_eq!(struck(Nemesis::Calm, &[]), (0, 0));
        let copy = [Data::Keep, Data::Restore].map(|it| (Action::Data(0, it), Changed));
        assert_eq!(struck(Nemesis::OldCopy, &copy[..1]), (0, 1));
        assert_eq!(struck(Nemesis::OldCopy, &copy), (1, 0));
    }
}
