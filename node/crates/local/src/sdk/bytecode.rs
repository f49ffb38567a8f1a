//! Compiles the Python package with the `python3` of this node. Jobs cannot write to the package, so each of them would
//! otherwise compile the modules that it imports.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

/// Maximum size of a compiled module, in bytes.
const MODULE_MAX: usize = 4 << 20;
/// Maximum length of the line that contains a size.
const LINE_MAX: u64 = 20;

/// A Python process that runs `compiler.py`. It is killed when this value is dropped.
pub(super) struct Compiler {
    process: Child,
    pipes: Option<(ChildStdin, BufReader<ChildStdout>)>,
    /// The name of the bytecode format, such as `cpython-311`.
    tag: String,
}

impl Compiler {
    pub(super) fn start() -> io::Result<Self> {
        let mut command = Command::new("python3");
        command.args(["-I", "-S", "-c", include_str!("compiler.py")]);
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        let pipes = process.stdin.take().zip(process.stdout.take().map(BufReader::new));
        let mut compiler = Self { process, pipes, tag: String::new() };
        let tag = String::from_utf8(compiler.receive()?).ok().filter(|tag| !tag.contains('/'));
        compiler.tag = tag.ok_or(io::ErrorKind::InvalidData)?;
        Ok(compiler)
    }

    /// The path and the content of the compiled file for the module at `path`, such as `foundations/tune.py`.
    pub(super) fn compile(&mut self, path: &str, source: &[u8]) -> io::Result<(String, Vec<u8>)> {
        let (dir, module) = path.trim_end_matches(".py").split_at(path.rfind('/').map_or(0, |at| at + 1));
        let (input, _) = self.pipes.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        input.write_all(&[format!("{}\n", source.len()).as_bytes(), source].concat())?;
        Ok((format!("{dir}__pycache__/{module}.{}.pyc", self.tag), self.receive()?))
    }

    fn receive(&mut self) -> io::Result<Vec<u8>> {
        let (_, output) = self.pipes.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        let mut line = String::new();
        output.by_ref().take(LINE_MAX).read_line(&mut line)?;
        let len = line.trim().parse().ok().filter(|&len| len <= MODULE_MAX);
        let mut bytes = vec![0; len.ok_or(io::ErrorKind::InvalidData)?];
        output.read_exact(&mut bytes)?;
        Ok(bytes)
    }
}

impl Drop for Compiler {
    fn drop(&mut self) {
        // Both fail only if the process has ended already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
