//! Finds an engine that works. Many installed engines do not: the daemon is stopped, the user has no access or no
//! subordinate ids, or the kernel lacks something. So the engine must run a container with a tiny program.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::PathBuf;

use serde_json::Value;

use super::cdi::KIND;
use super::engine::{Engine, EngineError, EngineKind, QUERY_MAX};
use super::plan::common_options;

const PROBE_IMAGE: &str = "localhost/fnode/probe:1";
/// Directories in which `nvidia-ctk cdi generate` describes GPUs.
const CDI_DIRS: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];

/// The number of the machine in ELF, and the instructions for `exit(0)`.
#[cfg(target_arch = "aarch64")]
const EXIT: (u16, &[u8]) = (183, &[0, 0, 0x80, 0xd2, 0xa8, 0x0b, 0x80, 0xd2, 1, 0, 0, 0xd4]);
#[cfg(not(target_arch = "aarch64"))]
const EXIT: (u16, &[u8]) = (62, &[0xb8, 60, 0, 0, 0, 0x31, 0xff, 0x0f, 0x05]);

/// Tries the engine `kind`. `None` if it is not installed, which is found without starting a process. Blocks.
#[must_use]
pub fn probe(kind: EngineKind) -> Option<Result<Engine, EngineError>> {
    let program = kind.program()?;
    let engine = Engine {
        kind,
        program,
        is_rootless: false,
        limits: BTreeSet::new(),
        has_init: true,
        has_gpus: false,
        cdi_dirs: Vec::new(),
    };
    Some(describe(engine).and_then(try_container))
}

pub(super) fn on_path(name: &str) -> Option<PathBuf> {
    let is_program = |path: &PathBuf| path.is_absolute() && crate::inventory::python::is_executable(path);
    std::env::split_paths(&std::env::var_os("PATH")?).map(|dir| dir.join(name)).find(is_program)
}

fn describe(mut engine: Engine) -> Result<Engine, EngineError> {
    let info = engine.query(&["info", "--format", "{{json .}}"])?;
    if let Some(error) = info["ServerErrors"][0].as_str() {
        return Err(engine.error(error));
    }
    let has = |list: &Value, name: &str| list.as_array().is_some_and(|all| all.iter().any(|one| one == name));
    let controllers = [("cpu", "CpuCfsQuota"), ("memory", "MemoryLimit"), ("pids", "PidsLimit")].into_iter();
    let host = &info["host"];
    // The package podman-docker installs Podman under the other name.
    let is_local = if host.is_object() {
        engine.kind = EngineKind::Podman;
        engine.is_rootless = host["security"]["rootless"] == true;
        let has_cgroups = !engine.is_rootless || host["cgroupVersion"] == "v2";
        let usable = controllers.filter(|(name, _)| has_cgroups && has(&host["cgroupControllers"], name));
        engine.limits = usable.map(|(name, _)| name.to_owned()).collect();
        engine.cdi_dirs = CDI_DIRS.map(PathBuf::from).to_vec();
        host["serviceIsRemote"] != true
    } else {
        engine.is_rootless = has(&info["SecurityOptions"], "name=rootless");
        engine.limits = controllers.filter(|(_, key)| info[key] == true).map(|(name, _)| name.to_owned()).collect();
        engine.has_gpus = on_path("nvidia-container-runtime-hook").is_some();
        engine.cdi_dirs = serde_json::from_value(info["CDISpecDirs"].clone()).unwrap_or_default();
        let machine = rustix::system::uname();
        // The name differs if the node itself is in a container. The engine would not see its files then.
        info["KernelVersion"].as_str() == machine.release().to_str().ok()
            && info["Name"].as_str() == machine.nodename().to_str().ok()
    };
    if is_local { Ok(engine) } else { Err(engine.error("it does not run on the same machine as this node")) }
}

fn try_container(mut engine: Engine) -> Result<Engine, EngineError> {
    if engine.image(PROBE_IMAGE)?.is_none() {
        engine.load(&["import", "-", PROBE_IMAGE], write_files)?;
    }
    let run = |engine: &Engine, gpu: Option<String>| {
        let mut command = engine.command(&["run", "--rm", "--network=host"]);
        command.args(common_options(engine)).args(gpu).args([PROBE_IMAGE, "/exit"]);
        engine.call(command, QUERY_MAX)
    };
    if run(&engine, None).is_err() {
        engine.has_init = false;
        run(&engine, None)?;
    }
    // An engine may be too old for the file that describes the GPUs.
    if let Some(name) = engine.described_gpus().first()
        && let Err(error) = run(&engine, Some(format!("--device={KIND}={name}")))
    {
        tracing::warn!(%error, "the container engine cannot give the GPUs that CDI describes");
        engine.cdi_dirs.clear();
    }
    if engine.has_gpus
        && let Err(error) = run(&engine, Some("--gpus=1".to_owned()))
    {
        tracing::warn!(%error, "the container engine cannot give GPUs through NVIDIA's hook");
        engine.has_gpus = false;
    }
    Ok(engine)
}

fn write_files(to: &mut dyn Write) -> io::Result<()> {
    let (program, mut header, mut archive) = (exit_program(), tar::Header::new_gnu(), tar::Builder::new(to));
    header.set_size(program.len() as u64);
    header.set_mode(0o755);
    archive.append_data(&mut header, "exit", program.as_slice())?;
    archive.finish()
}

/// An executable file (ELF, 64 bits) with one segment, which contains the whole file.
fn exit_program() -> Vec<u8> {
    const ADDRESS: u64 = 0x40_0000;
    const HEADERS: u64 = 64 + 56;
    let (machine, code) = EXIT;
    let size = HEADERS + code.len() as u64;
    let mut file = b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0".to_vec();
    // Type, machine, version; entry, offsets of the segments and sections; flags; sizes and numbers of the headers.
    file.extend([2, machine, 1, 0].map(u16::to_le_bytes).concat());
    file.extend([ADDRESS + HEADERS, 64, 0].map(u64::to_le_bytes).concat());
    file.extend([0, 0, 64, 56, 1, 0, 0, 0].map(u16::to_le_bytes).concat());
    // The segment is loaded, readable and executable. Its offset, addresses, sizes and alignment follow.
    file.extend([1, 5].map(u32::to_le_bytes).concat());
    file.extend([0, ADDRESS, ADDRESS, size, size, 0x1_0000].map(u64::to_le_bytes).concat());
    file.extend(code);
    file
}
