//! Brings the files of a submission to the second node that holds it. A small edit travels with the request.

use proto::NodeId;
use proto::cluster::hold_message::{FILES_BYTES_MAX, HoldWithFiles};
use proto::cluster::message::Message;
use proto::history::entry::Position;
use proto::model::job::BundleRef;
use rules::Input;

use super::LoopActor;
use crate::spawn;
use crate::task_report::TaskReport;

impl LoopActor {
    pub(super) fn ask_to_hold(&self, to: NodeId, position: Position, bundle: BundleRef) {
        if !self.context.blobs.is_new(bundle.manifest) {
            return self.context.send(to, &Message::Hold { position, bundle: Some(bundle) });
        }
        let context = self.context.clone();
        spawn::blocking(move || {
            let files = context.blobs.take_new(bundle.manifest, FILES_BYTES_MAX);
            context.send(to, &HoldWithFiles { position, bundle, files }.into());
        });
    }

    pub(super) fn on_hold_with_files(&self, from: NodeId, HoldWithFiles { position, bundle, files }: HoldWithFiles) {
        let (blobs, reports) = (self.context.blobs.clone(), self.reports.0.clone());
        spawn::blocking(move || {
            // The fetch gets whatever is missing, and meets any error again.
            let _ = blobs.put_all(&Vec::from_iter(files.iter().map(Vec::as_slice)));
            let message = Message::Hold { position, bundle: Some(bundle) };
            let _ = reports.send(TaskReport::Input(Input::Received { from, message }));
        });
    }

    /// Copies the bundle of a submission to this disk in a task, and reports [`Input::Fetched`].
    pub(super) fn fetch(&self, position: Position, bundle: BundleRef, from: NodeId) {
        let (context, reports) = (self.context.clone(), self.reports.0.clone());
        spawn::task(async move {
            let fetched = context.blob_link.fetch_bundle(bundle.manifest, &[from]).await;
            let complete = match fetched {
                Ok(files) => {
                    let (blobs, ids) = (context.blobs.clone(), crate::bundle::contents(bundle.manifest, &files));
                    let sync = move || {
                        if !blobs.is_whole(bundle.manifest) {
                            blobs.sync(&ids)?;
                            blobs.mark_bundle_complete(bundle.manifest);
                        }
                        Ok::<_, blobs::BlobError>(())
                    };
                    matches!(spawn::blocking(sync).await, Ok(Ok(())))
                }
                Err(_) => false,
            };
            let _ = reports.send(TaskReport::Input(Input::Fetched { position, bundle, complete }));
        });
    }
}
