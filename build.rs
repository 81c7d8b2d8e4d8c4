//! Links everything of this package statically and at a fixed address, whoever builds it: the binary has no dynamic section and runs in an
//! empty root. (`rustflags` of a cargo configuration would not be read by `cargo install`, and would hold for others' build scripts as well.)

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

use compile::{c_compiler, run};
use miniz_oxide::deflate::compress_to_vec;

#[path = "src/sys/stub/stage/compile.rs"]
mod compile;
#[allow(dead_code)]
#[path = "src/sys/stub/layout.rs"]
mod layout;
#[path = "src/sys/stub/stage/relocate.rs"]
mod relocate;

/// Libraries that rustc names as shared ones, and the archives that hold the same.
const LIBRARIES: [(&str, &str); 7] = [
    ("c", "c"),
    ("dl", "dl"),
    ("gcc_s", "gcc_eh"),
    ("m", "m"),
    ("pthread", "pthread"),
    ("rt", "rt"),
    ("util", "util"),
];

/// Leaves out the tables by which a panic would unwind, a fifteenth of the binary; those of the C runtime's own first and last object are
/// referred to.
const NO_UNWINDING: &str = "SECTIONS { /DISCARD/ : { *(EXCLUDE_FILE(*crtbegin*.o *crtend*.o) .eh_frame) } } INSERT AFTER .rodata;\n";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed=CC");
    let of_target = |name: &str| env::var(format!("CARGO_CFG_TARGET_{name}")).unwrap_or_default();
    if of_target("OS") != "linux" || of_target("ARCH") != "x86_64" {
        println!("cargo::error=mos runs on Linux on x86-64 processors only, so far");
        return;
    }
    if !has_static_libc() {
        println!(
            "cargo::error=there is no static C library (libc.a) to link with. Install it: libc6-dev (Debian, Ubuntu), glibc-static (Fedora)"
        );
        return;
    }
    println!(
        "cargo::rustc-env=MOS_VERSION={} ({})",
        env!("CARGO_PKG_VERSION"),
        commit()
            .as_deref()
            .and_then(|it| it.get(..8))
            .unwrap_or("unknown commit")
    );
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets it"));
    if let Err(error) = write_scripts(&out)
        .and_then(|()| list_files(&out))
        .and_then(|()| build_preload(&out))
        .and_then(|()| build_stage(&out))
    {
        println!("cargo::error={}: {error}", out.display());
    }
    println!("cargo::rustc-link-search=native={}", out.display());
    println!("cargo::rustc-link-arg=-static");
    println!("cargo::rustc-link-arg=-no-pie");
    // Nothing unwinds where a panic aborts: neither the tables for it are needed, nor their index.
    if env::var("PROFILE").is_ok_and(|profile| profile == "release") {
        println!("cargo::rustc-link-arg-bins=-Wl,--no-eh-frame-hdr");
        println!(
            "cargo::rustc-link-arg-bins=-Wl,-T,{}",
            out.join("no-unwind.ld").display()
        );
    }
}

/// The commit of this checkout or source archive.
fn commit() -> Option<String> {
    // git-archive(1) replaces this placeholder.
    const ARCHIVED: &str = "$Format:%H$";
    if !ARCHIVED.starts_with('$') {
        return Some(ARCHIVED.into());
    }
    let git = |args: &[&str]| {
        // Do not search the parent directories, which may belong to another project.
        let mut git = Command::new("git");
        let out = git
            .args(["--git-dir=.git", "rev-parse"])
            .args(args)
            .output()
            .ok()?;
        out.status
            .success()
            .then(|| String::from_utf8_lossy(&out.stdout).trim().to_owned())
    };
    for name in [
        "HEAD",
        "logs/HEAD",
        &git(&["--symbolic-full-name", "HEAD"])?,
    ] {
        // A missing file would count as changed in every build.
        if let Some(file) = git(&["--git-path", name]).filter(|it| Path::new(it).exists()) {
            println!("cargo::rerun-if-changed={file}");
        }
    }
    git(&["HEAD"])
}

/// Compiles the library that mosrun preloads into MPICH processes.
fn build_preload(out: &Path) -> io::Result<()> {
    const SOURCE: &str = "src/sys/mpich_progress.c";
    println!("cargo::rerun-if-changed={SOURCE}");
    run(c_compiler()
        .args(["-O2", "-s", "-shared", "-fPIC", "-nostdlib"])
        .args(["-fno-stack-protector", "-ftls-model=initial-exec"])
        .args([SOURCE, "-o"])
        .arg(out.join("mpich_progress.so")))
}

/// Compiles the stub's second stage, the same in every profile.
fn build_stage(out: &Path) -> io::Result<()> {
    println!("cargo::rerun-if-changed={}", compile::SOURCE);
    println!("cargo::rerun-if-changed=src/sys/stub/layout.rs");
    println!("cargo::rustc-check-cfg=cfg(stage)");
    let from_cargo = |name| env::var(name).expect("cargo sets it");
    let (rustc, target) = (from_cargo("RUSTC"), from_cargo("TARGET"));
    println!("cargo::rustc-env=MOS_RUSTC={rustc}");
    let stage = compile::compile(&rustc, &["--target", &target], out, layout::STAGE_SIZE)?;
    fs::write(out.join("stage.bin"), stage.code)?;
    fs::write(
        out.join("stage_pointers.rs"),
        format!("&{:?}", stage.pointers),
    )
}

/// Scripts for the linker: where it looks for a shared library, it finds the order to take the archive.
fn write_scripts(out: &Path) -> io::Result<()> {
    for (shared, archive) in LIBRARIES {
        // libc.a needs the compiler's libraries, and GNU ld does not search earlier archives again.
        let script = format!("GROUP(-l:lib{archive}.a -l:libgcc.a -l:libgcc_eh.a)\n");
        fs::write(out.join(format!("lib{shared}.so")), script)?;
    }
    fs::write(out.join("no-unwind.ld"), NO_UNWINDING)
}

/// Names and compressed contents of what `mos --install` puts beside the commands.
fn list_files(out: &Path) -> io::Result<()> {
    let mut list = String::new();
    for (folder, name) in [("man", "MAN"), ("conf", "CONF")] {
        println!("cargo::rerun-if-changed={folder}");
        let mut files = fs::read_dir(folder)?.collect::<io::Result<Vec<_>>>()?;
        files.sort_by_key(fs::DirEntry::file_name);
        writeln!(list, "const {name}: &[(&str, &[u8])] = &[").expect("a string grows");
        for file in files {
            let name = file.file_name();
            let path = out.join(format!("{}.deflate", name.to_string_lossy()));
            fs::write(&path, compress_to_vec(&fs::read(file.path())?, 9))?;
            writeln!(list, "    ({name:?}, include_bytes!({path:?})),").expect("a string grows");
        }
        list.push_str("];\n");
    }
    fs::write(out.join("files.rs"), list)
}

/// The compiler that links prints a path if it has the file. Where it cannot be asked, rustc tells what is wrong.
fn has_static_libc() -> bool {
    match c_compiler().arg("-print-file-name=libc.a").output() {
        Ok(out) => String::from_utf8_lossy(&out.stdout).trim().contains('/'),
        Err(_) => true,
    }
}
