//! How an engine gives GPUs to a container: through the files of the Container Device Interface (CDI), or through
//! NVIDIA's hook for Docker. CDI comes first, because a reload of systemd can take the devices of the hook from a
//! running container.

use std::collections::BTreeSet;
use std::fs;

use super::Engine;

pub(super) const KIND: &str = "nvidia.com/gpu";

/// The values of the keys `name` in a file, which is YAML or JSON. Only devices have that key.
fn names(text: &str) -> impl Iterator<Item = &str> {
    text.split("name").skip(1).filter_map(|rest| {
        let value = rest.trim_start_matches('"').trim_start().strip_prefix(':')?;
        value.trim_start().trim_start_matches(['"', '\'']).split(['"', '\'', ',', '}', ' ', '\r', '\n']).next()
    })
}

impl Engine {
    /// The single GPUs that CDI describes now.
    pub(super) fn described_gpus(&self) -> BTreeSet<String> {
        let files = self.cdi_dirs.iter().flat_map(fs::read_dir).flatten().flatten().map(|file| file.path());
        let files = files.filter(|path| path.extension().is_some_and(|ending| ending == "yaml" || ending == "json"));
        let texts: Vec<String> = files.flat_map(fs::read_to_string).filter(|text| text.contains(KIND)).collect();
        texts.iter().flat_map(|text| names(text)).filter(|&name| name != "all").map(str::to_owned).collect()
    }

    /// Whether it can give single GPUs to containers. Blocks.
    #[must_use]
    pub fn can_give_gpus(&self) -> bool {
        self.has_gpus || !self.described_gpus().is_empty()
    }

    /// The CDI names of cards, each of which is given by its UUID and its entry in `CUDA_VISIBLE_DEVICES`. `None` if
    /// one is not described. Before version 1.15, NVIDIA's toolkit wrote only indices. Blocks.
    #[must_use]
    pub fn cdi_names<'a>(&self, gpus: impl Iterator<Item = (&'a str, &'a str)>) -> Option<Vec<String>> {
        let described = self.described_gpus();
        // A file with the UUIDs of other cards is outdated, and so are its indices.
        let has_uuids = described.iter().any(|name| name.starts_with("GPU-") || name.starts_with("MIG-"));
        gpus.map(|(uuid, index)| described.get(if has_uuids { uuid } else { index }).cloned()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::EngineKind;
    use super::*;

    #[test]
    fn a_card_gets_the_name_that_the_file_has() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine {
            kind: EngineKind::Podman,
            program: "/x".into(),
            is_rootless: false,
            limits: BTreeSet::new(),
            has_init: true,
            has_gpus: false,
            cdi_dirs: vec![dir.path().to_owned()],
        };
        for (devices, can_give, name) in [
            ("- name: all\n  hooks:\n  - hookName: createContainer", false, None),
            ("- name: \"0\"\n- name: \"1\"\n- name: all", true, Some("1")),
            ("- name: \"1\"\n- name: GPU-b\n", true, Some("GPU-b")),
            (r#"[{"name":"1"},{"name":"GPU-of-another-machine"}]"#, true, None),
        ] {
            fs::write(dir.path().join("nvidia.yaml"), format!("kind: {KIND}\ndevices:\n{devices}")).unwrap();
            let names = engine.cdi_names([("GPU-b", "1")].into_iter());
            assert_eq!((engine.can_give_gpus(), names), (can_give, name.map(|it| vec![it.to_owned()])), "{devices}");
        }
    }
}
