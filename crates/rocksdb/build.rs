//! Compiles RocksDB from the sources that `librocksdb-sys` ships.
//!
//! That crate would compile one file at a time, and spend nearly all of its time parsing the same headers over 300
//! times. This script includes the files into a few large translation units instead.
//!
//! `.cargo/config.toml` hands the job over by setting `ROCKSDB_LIB_DIR`. Cargo does not read that file when it installs
//! from git or from a packed crate, so there `librocksdb-sys` compiles RocksDB and this script does nothing.

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{env, thread};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The value of `ROCKSDB_LIB_DIR` in `.cargo/config.toml`. Any other names a RocksDB that the user has chosen.
const BUILT_HERE: &str = "waystation-rocksdb";
const ARCHIVE: &str = "librocksdb.a";

/// The paths of parts that the relay never calls begin like this. If the linker misses a symbol, take its part off.
const UNUSED: &str = "tools test_util table/adaptive table/external_table table/sst_file_dumper db/experimental db/repair \
    utilities/agg_merge utilities/backup utilities/blob_db utilities/cache_dump utilities/cassandra utilities/debug \
    utilities/env_mirror utilities/fault_injection utilities/leveldb_options utilities/option_change \
    utilities/persistent_cache utilities/secondary_index utilities/simulator_cache utilities/sorted_run \
    utilities/transactions/lock utilities/transactions/optimistic utilities/transactions/pessimistic \
    utilities/transactions/transaction utilities/transactions/write";

const FLAGS: &str = "-std=c++20 -include cstdint -w -DLZ4=1 -DZSTD=1 -DNDEBUG=1 -DHAVE_ALIGNED_NEW \
    -DHAVE_UINT128_EXTENSION -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX";
const LINUX_FLAGS: &str = "-DOS_LINUX -DROCKSDB_SCHED_GETCPU_PRESENT -DROCKSDB_AUXV_GETAUXVAL_PRESENT \
    -DROCKSDB_FALLOCATE_PRESENT -DROCKSDB_RANGESYNC_PRESENT";
const MACOS_FLAGS: &str = "-DOS_MACOSX -DHAVE_FULLFSYNC";

/// The compiler takes up to 3 GiB for one unit, and rustc runs beside it.
const KIB_PER_JOB: usize = 3_500 << 10;

fn main() -> Result<()> {
    println!("cargo:rerun-if-env-changed=ROCKSDB_LIB_DIR");
    if env::var("ROCKSDB_LIB_DIR").as_deref() != Ok(BUILT_HERE) {
        return Ok(());
    }
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let plan = Plan::new()?;

    // Cargo runs this script again for clippy, for each new version of the workspace and in each clone. The archive is
    // therefore kept in the user's cache, if there is one to write to.
    let name = plan.name()?;
    let (folder, _lock) = user_cache().and_then(|cache| lock(cache.join(&name))).or_else(|_| lock(out.join(&name)))?;
    if !folder.join(ARCHIVE).exists() {
        plan.build(&folder)?;
    }
    // With a copy, builds go on working after the cache has been cleared.
    fs::copy(folder.join(ARCHIVE), out.join(ARCHIVE))?;

    println!("cargo:rustc-link-search=native={}", out.display());
    // GNU's linker reads archives in order, so the compression libraries have to come once more after RocksDB.
    for library in ["rocksdb", "lz4", "zstd"] {
        println!("cargo:rustc-link-lib={library}");
    }
    Ok(())
}

fn user_cache() -> Result<PathBuf> {
    let chosen = env::var_os("XDG_CACHE_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    Ok(chosen.or_else(|| Some(env::home_dir()?.join(".cache"))).ok_or("the user has no home")?.join("waystation"))
}

/// Creates a folder, and waits until no other build works in it.
fn lock(folder: PathBuf) -> Result<(PathBuf, File)> {
    fs::create_dir_all(&folder)?;
    let lock = File::create(folder.join("lock"))?;
    lock.lock()?;
    Ok((folder, lock))
}

#[derive(Hash)]
struct Unit {
    text: String,
    is_optimised: bool,
}

/// Everything that shapes the archive.
struct Plan {
    sources: PathBuf,
    tools: cc::Build,
    units: Vec<Unit>,
}

impl Plan {
    fn new() -> Result<Self> {
        let sources = PathBuf::from(env::var("DEP_ROCKSDB_CARGO_MANIFEST_DIR")?);
        let is_optimised = env::var("PROFILE")? == "release";
        let is_linux = env::var("CARGO_CFG_TARGET_OS")? == "linux";
        let architecture = env::var("CARGO_CFG_TARGET_ARCH")?;
        let is_x86 = architecture == "x86_64";

        let mut tools = cc::Build::new();
        tools.cpp(true).debug(false).opt_level(0).warnings(false).flags(FLAGS.split_whitespace());
        tools.flags(if is_linux { LINUX_FLAGS } else { MACOS_FLAGS }.split_whitespace());
        if is_x86 && !is_linux {
            // Every Intel Mac has the instructions for CRC-32C.
            tools.flag("-march=x86-64-v2");
        }
        if architecture == "aarch64" && is_linux {
            // As in RocksDB's Makefile. It uses these instructions for CRC-32C only if it finds them at run time.
            tools.flag("-march=armv8-a+crc+crypto");
        }

        let list = fs::read_to_string(sources.join("rocksdb_lib_sources.txt"))?;
        let mut files: Vec<_> = list.split_whitespace().filter(|file| *file != "util/build_version.cc").collect();
        let mut small = vec![Unit { text: "#include \"build_version.cc\"\n".to_owned(), is_optimised }];
        if is_x86 && is_linux && tools.try_get_compiler()?.is_like_gnu() {
            files.retain(|file| *file != "util/crc32c.cc");
            small.push(Unit { text: include_str!("src/crc32c.cc").to_owned(), is_optimised });
        }

        let (mut prelude, mut count) = (include_str!("src/libstdcxx.h").to_owned(), 14);
        if is_linux && !is_optimised {
            // RocksDB's C interface refers to the unused parts, and only Linux's linkers are known to ignore that.
            files.retain(|file| !UNUSED.split_whitespace().any(|part| file.starts_with(part)));
            // Each further unit would compile the same templates once more.
            count = 2;
            // Opening a store mostly writes and parses options as text, and the tests open thousands. So std::string is
            // compiled once for all units, with optimisation.
            let strings = "template class std::basic_string<char>;";
            small.push(Unit { text: format!("#include <string>\n{strings}\n"), is_optimised: true });
            prelude += &format!("#include <string>\nextern {strings}\n");
        }

        let large = files.chunks(files.len().div_ceil(count)).map(|files| {
            let includes: String = files.iter().map(|file| format!("#include \"rocksdb/{file}\"\n")).collect();
            Unit { text: format!("{prelude}{includes}"), is_optimised }
        });
        Ok(Self { units: large.chain(small).collect(), sources, tools })
    }

    /// A name that changes with RocksDB's version, the compiler, its flags and the units.
    fn name(&self) -> Result<String> {
        let compiler = self.tools.try_get_compiler()?;
        let version = compiler.to_command().arg("--version").env("LC_ALL", "C").output()?.stdout;
        let release = fs::read(self.sources.join("Cargo.toml"))?;
        let mut hasher = DefaultHasher::new();
        (release, env::var("TARGET")?, version, compiler.args(), &self.units).hash(&mut hasher);
        Ok(format!("rocksdb-{}-{:016x}", env::var("PROFILE")?, hasher.finish()))
    }

    /// Puts the archive into `folder`, where it appears only when it is complete.
    fn build(&self, folder: &Path) -> Result<()> {
        let work = folder.join("work");
        if work.exists() {
            fs::remove_dir_all(&work)?;
        }
        fs::create_dir(&work)?;

        // The jobs do not wait for cargo's job server. Most of our crates wait for this one, so a unit that started
        // late would leave the other cores idle.
        let (next, jobs) = (AtomicUsize::new(0), jobs()?);
        let job = || {
            let numbers = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
            numbers.take_while(|number| *number < self.units.len()).try_for_each(|number| self.compile(number, &work))
        };
        thread::scope(|scope| {
            let running: Vec<_> = (0..jobs).map(|_| scope.spawn(job)).collect();
            running.into_iter().try_for_each(|job| job.join().map_err(|_| "a job has panicked")?)
        })?;

        let objects = (0..self.units.len()).map(|number| format!("unit_{number}.o"));
        run(self.tools.try_get_archiver()?.current_dir(&work).args(["crs", ARCHIVE]).args(objects))?;
        fs::rename(work.join(ARCHIVE), folder.join(ARCHIVE))?;
        Ok(fs::remove_dir_all(work)?)
    }

    fn compile(&self, number: usize, work: &Path) -> Result<()> {
        let (unit, file) = (&self.units[number], format!("unit_{number}.cc"));
        fs::write(work.join(&file), &unit.text)?;
        let mut tools = self.tools.clone();
        tools.includes(["rocksdb/include", "rocksdb", ""].map(|folder| self.sources.join(folder)));
        tools.include(env::var("DEP_LZ4_INCLUDE")?).includes(env::var("DEP_ZSTD_INCLUDE")?.split(';'));
        tools.opt_level(if unit.is_optimised { 2 } else { 0 });
        run(tools.try_get_compiler()?.to_command().current_dir(work).args(["-c", &file]))
    }
}

/// As many as cargo runs, unless the machine has too little memory for them.
fn jobs() -> Result<usize> {
    let memory = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let total_kib = memory.split_whitespace().nth(1).and_then(|kib| kib.parse().ok()).unwrap_or(usize::MAX);
    Ok((total_kib / KIB_PER_JOB).clamp(1, env::var("NUM_JOBS")?.parse()?))
}

fn run(command: &mut Command) -> Result<()> {
    match command.status()? {
        status if status.success() => Ok(()),
        status => Err(format!("{command:?} has ended with {status}").into()),
    }
}
