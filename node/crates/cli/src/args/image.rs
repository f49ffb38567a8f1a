//! Arguments and help texts of `fnode image`.

use std::path::PathBuf;

use clap::Subcommand;

use crate::values;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum ImageCommand {
    /// Store an image in the cluster, so that all nodes can run it without a registry
    #[command(after_help = "\
            The image comes from the engine of this node, which pulls it if necessary. fnode submit --image does\n\
            this by itself. Layers that the cluster has already are not stored again.\n\n\
            EXAMPLES:\n  \
            fnode image add python:3.12\n  \
            fnode image add train:1 --file train.tar")]
    Add {
        /// Name and tag of the image. default/NAME stores it for all projects
        #[arg(value_name = "IMAGE", value_parser = crate::values::image)]
        name: String,
        /// Read the image from a file that docker save has written. This needs no engine
        #[arg(long, value_name = "PATH")]
        file: Option<PathBuf>,
        /// Project to which the name belongs [default: the current project]
        #[arg(long, value_name = "NAME", value_parser = values::project)]
        project: Option<String>,
    },
    /// List the stored images, and the nodes that have a container engine
    #[command(after_help = "EXAMPLES:\n  fnode image list\n  fnode image list --json")]
    List,
    /// Remove an image from the cluster, and from the engines into which nodes have loaded it
    #[command(after_help = "EXAMPLES:\n  fnode image remove train:1\n  fnode image remove train:latest --old")]
    Remove {
        /// Name and tag for all versions, or NAME:TAG@ID for one. Write PROJECT/NAME for that of another project
        #[arg(value_name = "IMAGE", value_parser = crate::values::image)]
        name: String,
        /// Keep the current version
        #[arg(long)]
        old: bool,
    },
}
