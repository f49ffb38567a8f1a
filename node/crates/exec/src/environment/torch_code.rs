//! Reads what the torch of an environment was built for, without importing it. `proto::model::gpus::GpuNeeds` has the rules.

use std::fs;
use std::io::{self, Read as _};
use std::path::Path;

use job_files::JobDirectory;
use memchr::memmem;

use super::Environment;

/// The result, beside the virtual environment. The library has tens of megabytes, so only the first job reads it.
const CODE_FILE: &str = "torch-code.json";
const LIBRARY: &str = "lib/libtorch_python.so";
const LIBRARY_MAX: u64 = 256 << 20;

impl Environment {
    /// A text such as `12.8 sm_75 sm_80`. `None` if it has no torch for CUDA. Blocks.
    #[must_use]
    pub fn torch_code(&self) -> Option<String> {
        let path = self.root.with_file_name(CODE_FILE);
        if let Some(known) = fs::read(&path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()) {
            return known;
        }
        let code = read_code(&self.root);
        if let Err(error) = crate::inventory::write_json(&path, &code) {
            tracing::debug!(environment = self.id, %error, "the next job must read the library of torch again");
        }
        code
    }
}

fn read_code(root: &Path) -> Option<String> {
    let root = JobDirectory::open(root).ok()?;
    let pythons = root.names(Path::new("lib")).ok()?;
    let torch =
        pythons.iter().find_map(|it| root.below(&Path::new("lib").join(it).join("site-packages/torch")).ok())?;
    let version = torch.read(Path::new("version.py")).and_then(io::read_to_string).ok()?;
    let cuda = cuda_version(&version)?;
    // conda keeps the library at the top of the environment.
    let file = torch.read(Path::new(LIBRARY)).or_else(|_| root.read(Path::new(LIBRARY)));
    let mut library = Vec::new();
    if let Err(error) = file.and_then(|file| file.take(LIBRARY_MAX).read_to_end(&mut library)) {
        tracing::info!(%error, "cannot read the architectures of torch, so only its version of CUDA counts");
    }
    Some(format!("{cuda} {}", architectures(&library)).trim_end().to_owned())
}

/// The value in a line such as `cuda: Optional[str] = '12.8'`.
fn cuda_version(source: &str) -> Option<&str> {
    source.lines().find(|line| line.starts_with("cuda"))?.split(['\'', '"']).nth(1)
}

/// The text that `torch.cuda.get_arch_list` splits. It ends with a zero, but other data may precede it.
fn architectures(library: &[u8]) -> &str {
    let is_architecture = |word: &str| {
        let number = word.strip_prefix("sm_").or(word.strip_prefix("compute_"));
        number.is_some_and(|it| it.starts_with(|first: char| first.is_ascii_digit()))
    };
    let texts = memmem::find_iter(library, "sm_").filter_map(|at| {
        let rest = &library[at..];
        std::str::from_utf8(&rest[..memchr::memchr(0, rest)?]).ok()
    });
    texts.filter(|text| text.split(' ').all(is_architecture)).max_by_key(|text| text.len()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_torch_name_its_cuda_and_its_architectures() {
        assert_eq!(cuda_version("__all__ = ['cuda']\ncuda: Optional[str] = '12.8'\n"), Some("12.8"));
        assert_eq!(cuda_version("cuda = None\ngit_version = 'a1'\n"), None);
        let library = b"asm_name\0needs sm_90 or newer\0c_hsm_70 sm_90a compute_120\0sm_80\0";
        assert_eq!([architectures(library), architectures(b"prism_1 x\0")], ["sm_70 sm_90a compute_120", ""]);
    }
}
