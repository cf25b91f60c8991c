//! Parses a node's metrics. It supports the OpenMetrics text format as Hansa nodes write it.

use std::collections::BTreeMap;
use std::time::Duration;

type Labels = Vec<(String, String)>;

/// All samples from one scrape of a node.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct Samples(BTreeMap<(String, Labels), f64>);

impl Samples {
    /// Parses a metrics page. Skips lines that are not samples.
    pub(crate) fn parse(text: &str) -> Samples {
        let samples = text.lines().filter(|line| !line.starts_with('#'));
        Samples(samples.filter_map(sample).collect())
    }

    /// The increase of each series since an earlier scrape.
    pub(crate) fn since(&self, earlier: &Samples) -> Samples {
        let before = |series| earlier.0.get(series).copied().unwrap_or(0.0);
        let each = self.0.iter();
        let each = each.map(|(series, value)| (series.clone(), value - before(series)));
        Samples(each.collect())
    }

    /// Multiplies every sample by a factor.
    pub(crate) fn each(mut self, times: f64) -> Samples {
        self.0.values_mut().for_each(|value| *value *= times);
        self
    }

    /// Adds the samples of another node.
    pub(crate) fn and(mut self, other: &Samples) -> Samples {
        for (series, value) in &other.0 {
            *self.0.entry(series.clone()).or_default() += value;
        }
        self
    }

    fn of<'a>(
        &'a self,
        name: &'a str,
        labels: &'a [(&str, &str)],
    ) -> impl Iterator<Item = (&'a Labels, f64)> {
        let carries = |carried: &Labels, (key, value): &(&str, &str)| {
            carried.iter().any(|(k, v)| k == key && v == value)
        };
        let all = self.0.iter().filter(move |((found, _), _)| found == name);
        let all = all.map(|((_, carried), value)| (carried, *value));
        all.filter(move |(carried, _)| labels.iter().all(|label| carries(carried, label)))
    }

    /// The sum over all series of this name that carry these labels; `None` when there is none.
    pub(crate) fn sum(&self, name: &str, labels: &[(&str, &str)]) -> Option<f64> {
        let mut values = self.of(name, labels).map(|(_, value)| value).peekable();
        values.peek()?;
        Some(values.sum())
    }

    /// Like [`Samples::sum`], but returns 0 if there is no such series.
    pub(crate) fn count(&self, name: &str, labels: &[(&str, &str)]) -> f64 {
        self.sum(name, labels).unwrap_or(0.0)
    }

    /// Estimates a quantile of a latency histogram, by linear interpolation within a bucket.
    pub(crate) fn quantile(
        &self,
        part: f64,
        name: &str,
        labels: &[(&str, &str)],
    ) -> Option<Duration> {
        let mut buckets: Vec<(f64, f64)> = Vec::new();
        for (carried, count) in self.of(&format!("{name}_bucket"), labels) {
            let bound = carried.iter().find(|(key, _)| key == "le");
            let bound = bound.and_then(|(_, bound)| bound.parse::<f64>().ok())?;
            match buckets.iter_mut().find(|(known, _)| *known == bound) {
                Some((_, sum)) => *sum += count,
                None => buckets.push((bound, count)),
            }
        }
        buckets.sort_by(|a, b| a.0.total_cmp(&b.0));
        let (_, all) = *buckets.last()?;
        let wanted = part * all;
        let (mut low, mut below) = (0.0, 0.0);
        for (bound, count) in buckets {
            if all > 0.0 && count >= wanted {
                let inside = match bound.is_finite() {
                    true => (bound - low) * (wanted - below) / (count - below),
                    false => 0.0,
                };
                return Duration::try_from_secs_f64(low + inside).ok();
            }
            (low, below) = (bound, count);
        }
        None
    }
}

fn sample(line: &str) -> Option<((String, Labels), f64)> {
    let (series, value) = line.rsplit_once(' ')?;
    let (name, labels) = match series.split_once('{') {
        Some((name, labels)) => (name, labels.strip_suffix('}')?),
        None => (series, ""),
    };
    let pairs = labels.split("\",").filter(|it| !it.is_empty());
    let pair = |text: &str| {
        let (key, value) = text.split_once("=\"")?;
        Some((key.to_owned(), value.trim_end_matches('"').to_owned()))
    };
    let labels: Option<Labels> = pairs.map(pair).collect();
    Some(((name.to_owned(), labels?), value.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "\
# TYPE hansa_syncs counter
hansa_syncs_total{region=\"us-east\",file=\"store\"} 40
hansa_syncs_total{region=\"us-east\",file=\"sequence\"} 2
hansa_syncs_total_ever{region=\"us-east\",file=\"store\"} 7
hansa_pipes 1
hansa_took_seconds_bucket{le=\"0.1\",level=\"strong\"} 4
hansa_took_seconds_bucket{le=\"0.2\",level=\"strong\"} 8
hansa_took_seconds_bucket{le=\"+Inf\",level=\"strong\"} 10
# EOF
";

    #[test]
    fn series_are_summed_by_name_and_label() {
        let page = Samples::parse(PAGE);
        let name = "hansa_syncs_total";
        assert_eq!(page.sum(name, &[("file", "store")]), Some(40.0));
        assert_eq!(page.sum(name, &[("region", "us-east")]), Some(42.0));
        assert_eq!(page.sum("hansa_pipes", &[]), Some(1.0));
        assert_eq!(page.clone().and(&page).count("hansa_pipes", &[]), 2.0);
    }

    #[test]
    fn a_missing_series_is_distinct_from_zero() {
        let page = Samples::parse(PAGE);
        assert_eq!(page.sum("hansa_groups_total", &[]), None);
        let other = [("file", "other")];
        assert_eq!(page.sum("hansa_syncs_total", &other), None);
        assert_eq!(page.count("hansa_syncs_total", &other), 0.0);
    }

    #[test]
    fn quantiles_are_interpolated_from_bucket_increases() {
        let page = Samples::parse(PAGE);
        let took = |part| page.quantile(part, "hansa_took_seconds", &[("level", "strong")]);
        let ms = |ms| Some(Duration::from_millis(ms));
        assert_eq!(
            (took(0.2), took(0.6), took(0.99)),
            (ms(50), ms(150), ms(200))
        );
        let nothing = page.since(&page);
        assert_eq!(nothing.quantile(0.5, "hansa_took_seconds", &[]), None);
        assert_eq!(page.quantile(0.5, "hansa_other", &[]), None);
    }
}
