//! Moves images from the engine of this node into the cluster, and from the cluster into the engine. `versions` keeps
//! two copies of their files.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use proto::ContentId;
use proto::image::{ENGINE_LABEL, EngineImage, IMAGES, IMAGES_MAX, Image, ImageChoice, Reference, StoredImage, is_hex};
use proto::model::job::StartFailure;

use super::archive;
use crate::bundle::read_manifest;
use crate::context::unix_ms;
use crate::error::{NodeError, blocking};
use crate::jobs::Jobs;
use crate::spawn;
use crate::versions::{Polled, Progress, ProgressSink};
use exec::container::{Engine, EngineError, LocalImage};

const LONG: Duration = Duration::from_secs(3_600);

/// An image that a user wants to store.
#[derive(Clone, Debug)]
pub struct NewImage {
    pub reference: Reference,
    /// A blob from `docker save`. Without it, the image comes from the engine.
    pub archive: Option<ContentId>,
    /// A version that the cluster has already, and that may be used instead.
    pub stored: Option<StoredImage>,
    pub project: String,
    pub user: String,
    /// See [`EngineImage::is_users_engine`].
    pub is_users_engine: bool,
}

enum ImageContent {
    /// A version that is used as it is.
    Stored(StoredImage),
    /// Files from an archive or an engine, which have no name yet.
    Read(StoredImage),
}

impl From<EngineError> for NodeError {
    fn from(error: EngineError) -> Self {
        Self::Invalid(error.to_string())
    }
}

/// The name under which an image of the cluster is loaded. It never replaces an image of the machine's owner.
fn loaded_tag(manifest: &str) -> String {
    format!("localhost/fnode/image:{manifest}")
}

/// The id of `local`, for a comparison with that of an image for `architecture`. Equal ids then mean equal content.
fn comparable_id(local: &LocalImage, architecture: &str) -> String {
    let is_same = architecture.is_empty() || architecture == local.architecture;
    if is_same { local.id.clone() } else { format!("{}/{}", local.id, local.architecture) }
}

impl Jobs {
    /// All stored versions of all images.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub fn images(&self) -> Result<Vec<StoredImage>, NodeError> {
        Ok(IMAGES.values(&self.context.store)?)
    }

    /// It has an empty file for each image that this node has loaded, and the layer that is being stored.
    fn images_dir(&self) -> PathBuf {
        self.context.home.dir().join("images")
    }

    /// Stores an image, unless the cluster has it. The work continues after `wait`.
    ///
    /// # Errors
    /// The image cannot be found or read, or does not fit on the disk.
    pub async fn add_image(self: &Arc<Self>, new: NewImage, wait: Duration) -> Result<Polled<StoredImage>, NodeError> {
        let key = format!("{:?}", (&new.reference, new.archive, new.stored.is_some(), &new.project, &new.user));
        let this = self.clone();
        self.programs.containers.adds.poll(key, wait, move |report| this.add(new, report)).await
    }

    async fn add(self: Arc<Self>, new: NewImage, report: ProgressSink) -> Result<StoredImage, NodeError> {
        let engine = if new.archive.is_none() { self.engine().await } else { Err(String::new()) };
        let (this, wanted) = (self.clone(), new.clone());
        let (all, content) = blocking(move || {
            let all = this.images()?;
            let content = this.read_image(engine, &wanted, &all, &|bytes_done| {
                report(Progress { bytes_done, bytes_total: 0 });
            })?;
            Ok((all, content))
        })
        .await?;
        let image = match content {
            ImageContent::Stored(stored) => return Ok(stored),
            ImageContent::Read(image) => image,
        };
        let current = new.reference.find_in(&new.project, &all);
        let is_known =
            |known: &&StoredImage| (&known.manifest, &known.engine_id) == (&image.manifest, &image.engine_id);
        if let Some(current) = current.filter(is_known) {
            return Ok(current.clone());
        }
        if all.len() >= IMAGES_MAX {
            let text = format!("the cluster has {IMAGES_MAX} images; remove some with: fnode image remove NAME --old");
            return Err(NodeError::Invalid(text));
        }
        let added_unix_ms = proto::history::newest::time_after(current.map(|current| current.added_unix_ms), unix_ms());
        let NewImage { reference, project, user, .. } = new;
        let image =
            StoredImage { name: reference.name, project, is_only_of_project: true, user, added_unix_ms, ..image };
        self.hold_image(&image.manifest).await?;
        self.context.event_loop.write(IMAGES.put(image.key(), &image)).await?;
        Ok(image)
    }

    /// Finds the content that `new` means, and stores its files if they are new. Blocks.
    fn read_image(
        &self,
        engine: Result<Engine, String>,
        new: &NewImage,
        all: &[StoredImage],
        report: &dyn Fn(u64),
    ) -> Result<ImageContent, NodeError> {
        let (blobs, dir, name) = (&self.context.blobs, self.images_dir(), &new.reference.name);
        std::fs::create_dir_all(&dir).map_err(|error| NodeError::Invalid(format!("{}: {error}", dir.display())))?;
        if let Some(archive) = new.archive {
            return archive::store(blobs, &dir, &mut blobs.open_blob(archive)?, report).map(ImageContent::Read);
        }
        let engine = engine.map_err(|why| {
            let remedy = "use a node with an engine, or add a file from docker save with --file";
            NodeError::Invalid(format!("{} cannot read images ({why}); {remedy}", self.context.name))
        })?;
        let me = self.context.me.to_string();
        let local = match (engine.image(name), &new.stored) {
            (Ok(Some(local)), Some(stored)) => match choose(&local, &me, new, stored, all) {
                ImageChoice::OfEngine => local,
                ImageChoice::Stored(chosen) => return Ok(ImageContent::Stored(chosen.clone())),
                ImageChoice::Unclear => return Err(unclear(&self.context.name, stored)),
            },
            (_, Some(stored)) => return Ok(ImageContent::Stored(stored.clone())),
            (local, None) => local?.map_or_else(|| pull(&engine, &new.reference), Ok)?,
        };
        // Other nodes may have the files, but they may also be gone.
        let is_here = |image: &StoredImage| {
            let files = image.manifest.parse().ok().and_then(|id| read_manifest(blobs, id).ok());
            files.is_some_and(|files| files.contents().all(|(id, _)| blobs.has(id).is_some()))
        };
        let is_same = |image: &StoredImage| image.engine_id == comparable_id(&local, &image.architecture);
        let content = match all.iter().find(|image| is_same(image) && is_here(image)) {
            Some(same) => same.clone(),
            None => engine.save(&local.id, |archive| archive::store(blobs, &dir, archive, report))??,
        };
        Ok(ImageContent::Read(StoredImage { engine_id: local.id, node: me, ..content }))
    }

    /// Makes all files of an image durable on this node.
    async fn hold_image(&self, manifest: &str) -> Result<ContentId, NodeError> {
        let id = manifest.parse().map_err(|_| NodeError::Invalid("the image has an invalid id".to_owned()))?;
        while let Polled::Running(_) = self.versions.hold(IMAGES.name(), id, LONG).await? {}
        Ok(id)
    }

    /// Brings the image of a job into the engine.
    pub(super) async fn load_image(self: &Arc<Self>, image: &Image) -> Result<(Engine, LocalImage), StartFailure> {
        // With this failure, the job goes to another node.
        let no_engine = |_| StartFailure::DataMissing(ENGINE_LABEL.to_owned());
        let engine = self.engine().await.map_err(no_engine)?;
        let error = loop {
            let work = |_| self.clone().load(engine.clone(), image.clone());
            match self.programs.containers.loads.poll(image.reference(), LONG, work).await {
                Ok(Polled::Done(local)) => return Ok((engine, local)),
                Ok(Polled::Running(_)) => {}
                Err(error) => break error,
            }
        };
        let is_stored = self.images().is_ok_and(|all| all.iter().any(|stored| stored.manifest == image.manifest));
        Err(match (error, image.manifest()) {
            (NodeError::Blob(error), _) if error.is_disk_full() => StartFailure::DiskFull,
            (NodeError::Invalid(why), _) if why.contains("no space left") => StartFailure::DiskFull,
            (NodeError::Unreachable(_), Some(manifest)) if is_stored => StartFailure::BundleMissing(manifest),
            (NodeError::Unreachable(_), _) => StartFailure::System(format!("image {} was removed", image.reference())),
            (error, _) => match self.find_engine(true).await {
                Ok(_) => StartFailure::System(error.to_string()),
                Err(why) => {
                    spawn::task(self.clone().wait_for_engine());
                    no_engine(why)
                }
            },
        })
    }

    async fn load(self: Arc<Self>, engine: Engine, image: Image) -> Result<LocalImage, NodeError> {
        // The job may come from any node, and these texts become arguments of the engine.
        let reference = Reference::parse(&image.name).map_err(|error| NodeError::Invalid(error.to_string()))?;
        let Some(manifest) = image.manifest().map(|id| id.to_string()) else {
            return blocking(move || engine.image(&reference.name)?.map_or_else(|| pull(&engine, &reference), Ok))
                .await;
        };
        let (tag, marker) = (loaded_tag(&manifest), self.images_dir().join(&manifest));
        let names = [Some(image.engine_id).filter(|id| id.len() == 64 && is_hex(id)), Some(tag.clone())];
        for name in names.into_iter().flatten() {
            let engine = engine.clone();
            let local = blocking(move || Ok(engine.image(&name)?)).await?;
            if let Some(local) = local.filter(|local| comparable_id(local, &image.architecture) == local.id) {
                return Ok(local);
            }
        }
        let id = self.hold_image(&manifest).await?;
        blocking(move || {
            let (blobs, files) = (&self.context.blobs, read_manifest(&self.context.blobs, id)?);
            // Without the marker, the image only stays in the engine when it is removed from the cluster.
            let _ = std::fs::create_dir_all(self.images_dir()).and_then(|()| std::fs::write(marker, ""));
            engine.load(&["load", "--quiet"], |to| archive::write(blobs, &files, &tag, to))?;
            engine.image(&tag)?.ok_or_else(|| NodeError::Invalid("the engine has not loaded the image".to_owned()))
        })
        .await
    }

    /// Removes the images that this node has loaded and that the cluster no longer stores. An image that a container
    /// uses stays until the next call. Also removes layers whose transfer was interrupted long ago.
    pub(super) async fn unload_removed_images(self: &Arc<Self>) {
        let entries: Vec<_> = std::fs::read_dir(self.images_dir()).into_iter().flatten().flatten().collect();
        let Some(Ok(all)) = (!entries.is_empty()).then(|| self.images()) else { return };
        for entry in entries {
            let name = entry.file_name().to_string_lossy().into_owned();
            let is_unneeded = if !is_hex(&name) {
                entry
                    .metadata()
                    .and_then(|meta| meta.modified())
                    .is_ok_and(|at| at.elapsed().is_ok_and(|age| age > LONG))
            } else if all.iter().any(|image| image.manifest == name) {
                false
            } else {
                let Ok(engine) = self.engine().await else { return };
                blocking(move || Ok(engine.remove_image(&loaded_tag(&name))?)).await.is_ok()
            };
            if is_unneeded {
                let _ = std::fs::remove_file(entry.path());
            }
        }
    }
}

fn choose<'a>(
    local: &LocalImage,
    node: &str,
    new: &NewImage,
    stored: &'a StoredImage,
    all: &'a [StoredImage],
) -> ImageChoice<'a> {
    let of_engine = EngineImage {
        id: &comparable_id(local, &stored.architecture),
        built: &archive::in_utc(&local.built),
        node,
        user: &new.user,
        project: &new.project,
        is_users_engine: new.is_users_engine,
    };
    of_engine.choose(stored, all)
}

fn unclear(node: &str, stored: &StoredImage) -> NodeError {
    let name = &stored.name;
    NodeError::Invalid(format!(
        "the engine of {node} has a later build of {name}, which may be a colleague's; \
         write {} for the stored image, or store that build with: fnode image add {name}",
        stored.reference()
    ))
}

fn pull(engine: &Engine, reference: &Reference) -> Result<LocalImage, NodeError> {
    engine.pull(reference).map_err(|error| {
        let remedy = "check the name, or add the image on a node that has it with: fnode image add";
        NodeError::Invalid(format!("there is no image {}, and it cannot be pulled ({error}); {remedy}", reference.name))
    })
}
