//! Prints the rounds of one row as a table.

use super::round::Round;

pub const LEGEND: &str = "\
Figures are medians of the rounds. Times are in microseconds for each operation, and CPU time is that of all nodes.
The kernel divides it into user and system time by sampling, so those two need long rounds to be exact.
The column `woken` has the wake-ups of the nodes' threads for each operation.
The columns `nodes` and `load` have the cores that the nodes and the load generator kept busy.
Ratios are to the first side in the same round, with their range in brackets.";

const HEADINGS: &str = "  side          a second     CPU    user  system  woken  latency  nodes  load  ratio of CPU time    ratio of latency";

/// Prints one line for each side, given its name and rounds. Ratios are relative to the first side.
pub fn print(sides: &[(&str, Vec<Round>)]) {
    let Some(((name, base), others)) = sides.split_first() else { return };
    println!("{HEADINGS}\n{}", figures(name, base));
    for (name, rounds) in others {
        let cpu = ratio(rounds, base, Round::cpu_us);
        let latency = ratio(rounds, base, |round| round.latency_us);
        println!("{}  {cpu}  {latency}", figures(name, rounds));
    }
}

fn figures(name: &str, rounds: &[Round]) -> String {
    let of = |value: fn(&Round) -> f64| median(&sorted(rounds.iter().map(value)));
    format!(
        "  {name:<14} {:>7.0} {:>7.1} {:>7.1} {:>7.1} {:>6.2} {:>8.0} {:>6.2} {:>5.2}",
        of(|round| round.per_second),
        of(Round::cpu_us),
        of(|round| round.user_us),
        of(|round| round.system_us),
        of(|round| round.wake_ups),
        of(|round| round.latency_us),
        of(|round| round.node_cores),
        of(|round| round.generator_cores),
    )
}

fn ratio(rounds: &[Round], base: &[Round], value: fn(&Round) -> f64) -> String {
    let ratios = sorted(rounds.iter().zip(base).map(|(round, base)| value(round) / value(base)));
    let [least, most] = [ratios.first(), ratios.last()].map(|ratio| ratio.copied().unwrap_or_default());
    format!("{:.2} ({least:.2} to {most:.2})", median(&ratios))
}

fn sorted(values: impl Iterator<Item = f64>) -> Vec<f64> {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values
}

/// Returns the median. `sorted` is never empty, because there is always at least one round.
fn median(sorted: &[f64]) -> f64 {
    sorted[(sorted.len() - 1) / 2].midpoint(sorted[sorted.len() / 2])
}
