//! Runs many seeds, each in a process of its own.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::thread;

use anyhow::Context;
use parking_lot::Mutex;

/// Which seeds to run.
#[derive(clap::Args)]
pub struct Options {
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// How many seeds to run.
    #[arg(long, default_value_t = 100)]
    count: u64,
    /// Runs the seeds in this file instead: the first word of each line that does not begin with `#`.
    #[arg(long)]
    file: Option<PathBuf>,
    /// Runs each seed twice, and fails if the runs differ.
    #[arg(long)]
    twice: bool,
    /// Goes on after a failure, and prints one line for each instead of its trace.
    #[arg(long)]
    keep_going: bool,
    /// How many seeds run at once [default: one for each core].
    #[arg(long)]
    jobs: Option<NonZeroUsize>,
}

#[derive(Default)]
struct Tally {
    begun: usize,
    failed: usize,
}

/// Returns whether all seeds hold.
pub fn run(options: &Options) -> anyhow::Result<bool> {
    let (seeds, tally) = (seeds(options)?, Mutex::new(Tally::default()));
    let next = || {
        let mut tally = tally.lock();
        let seed = seeds.get(tally.begun).filter(|_| options.keep_going || tally.failed == 0)?;
        tally.begun += 1;
        Some(*seed)
    };
    let job = || {
        while let Some(seed) = next() {
            if let Some(report) = failure(seed, options)? {
                tally.lock().failed += 1;
                print!("{report}");
            }
        }
        anyhow::Ok(())
    };
    let jobs = options.jobs.map_or_else(thread::available_parallelism, Ok)?.get();
    thread::scope(|scope| {
        let jobs: Vec<_> = (0..jobs).map(|_| scope.spawn(job)).collect();
        jobs.into_iter().try_for_each(|job| job.join().ok().context("a job has panicked")?)
    })?;
    let Tally { begun, failed } = tally.into_inner();
    println!("{} of {begun} seeds hold", begun - failed);
    Ok(failed == 0)
}

fn seeds(options: &Options) -> anyhow::Result<Vec<u64>> {
    let Some(path) = &options.file else { return Ok((options.from..).take(options.count.try_into()?).collect()) };
    let text = std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    let words = text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_whitespace().next());
    words.map(|word| word.parse().with_context(|| format!("{word} is no seed"))).collect()
}

/// Runs a seed, and returns what to print if it fails.
fn failure(seed: u64, options: &Options) -> anyhow::Result<Option<String>> {
    let replay = || Command::new(std::env::current_exe()?).args(["replay", &seed.to_string()]).output();
    let Output { status, stdout, stderr } = replay()?;
    let (text, errors) = (String::from_utf8_lossy(&stdout), String::from_utf8_lossy(&stderr));
    let verdict = text.lines().find(|line| line.starts_with(&format!("seed {seed} ")));
    Ok(match verdict {
        None => Some(format!("seed {seed} has ended with {status}: {errors}\n")),
        Some(verdict) if !status.success() && options.keep_going => Some(format!("{verdict}\n")),
        Some(_) if !status.success() => Some(format!("{text}{errors}")),
        // The verdict has a digest of the trace.
        Some(_) if options.twice && replay()?.stdout != stdout => Some(format!("seed {seed} does not repeat itself\n")),
        Some(_) => None,
    })
}
