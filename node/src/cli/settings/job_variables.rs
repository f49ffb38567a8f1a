//! The table `env`, with variables for all jobs of the node. It exists only in the file.

use std::collections::BTreeMap;

use super::{Setting, SettingOrigin, SettingSources, plain};
use crate::cli::error::CliError;
use crate::cli::values;

/// One value cannot be right for all jobs.
const OF_EACH_JOB: [&str; 6] =
    ["HOME", "TMPDIR", "CUDA_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES", "ZE_AFFINITY_MASK"];

type JobVariables = BTreeMap<String, String>;

impl SettingSources<'_> {
    pub(super) fn job_variables(
        &self,
        in_file: Option<BTreeMap<String, toml::Value>>,
    ) -> Result<Setting<JobVariables>, CliError> {
        let Some(table) = in_file else {
            return Ok(Setting { value: BTreeMap::new(), origin: SettingOrigin::Default });
        };
        let read = |(name, value): (&String, &toml::Value)| {
            let refuse = |why| {
                CliError::usage(format!("env.{} in {} cannot be used", name.escape_debug(), self.path.display()), why)
            };
            check(name, value).map_err(refuse)
        };
        let value = table.iter().map(read).collect::<Result<_, _>>()?;
        Ok(Setting { value, origin: SettingOrigin::File(self.path.clone()) })
    }
}

fn check(name: &str, value: &toml::Value) -> Result<values::Pair, String> {
    if OF_EACH_JOB.contains(&name) {
        return Err("the node sets it for each job; remove the line".to_owned());
    }
    if value.is_array() || value.is_table() {
        return Err("write a text or a number".to_owned());
    }
    values::variable(&format!("{}={}", values::secret_name(name)?, plain(value)))
}

/// The values are not shown, because they may be private.
pub(super) fn names(variables: &JobVariables) -> String {
    variables.keys().map(String::as_str).collect::<Vec<_>>().join(",")
}
