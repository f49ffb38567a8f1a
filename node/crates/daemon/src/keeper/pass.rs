//! A pass: finds out which nodes have each item. Surveys, handovers and the clean-up all make one.
//!
//! The likely nodes are asked first, and the others only about items that still lack copies. So the work of a node
//! hardly grows with the size of the cluster.

use std::sync::Arc;

use futures::future::join_all;
use rules::keeping::{Holding, Item};

use super::FileKeeper;
use super::members::Members;
use crate::error::{NodeError, blocking};
use crate::inventory::{Inventory, NamedItem};
use crate::replication::holdings::ASKED_MAX;

/// Number of nodes that are asked about an item at first. Each further round asks this many times as many.
const FIRST_ASKED: usize = 4;

/// One item, with what each member has of it.
#[derive(Clone, Copy)]
pub(crate) struct Located<'a> {
    pub(crate) item: Item,
    /// All who name it.
    pub(crate) named: &'a [NamedItem],
    pub(crate) held: &'a [Holding],
    pub(crate) members: &'a Members,
}

impl Located<'_> {
    /// The members that have all its files.
    pub(crate) fn holders(&self) -> impl Iterator<Item = usize> {
        (0..self.held.len()).filter(|&at| self.held[at].is_complete())
    }
}

impl FileKeeper {
    /// Calls `visit` for each item. The member `apart` is always asked, and the search goes on as if it had nothing.
    pub(crate) async fn pass(
        self: &Arc<Self>,
        members: &mut Members,
        apart: Option<usize>,
        visit: &mut (dyn FnMut(Located<'_>) + Send),
    ) -> Result<(), NodeError> {
        let (context, now) = (self.context.clone(), members.disks.now_unix_ms);
        let private = self.private.clone();
        let inventory = blocking(move || {
            let inventory = Inventory::read_copied(&context.store, now)?;
            inventory.derive_lists(&context.blobs);
            private.forget_shells(inventory.private_ids(), &Default::default());
            Ok(inventory)
        });
        let inventory = inventory.await?;
        let mut rest: Box<dyn Iterator<Item = (Item, &[NamedItem])> + Send> = Box::new(inventory.items());
        loop {
            let (items, named): (Vec<Item>, Vec<_>) = rest.by_ref().take(ASKED_MAX).unzip();
            if items.is_empty() {
                return Ok(());
            }
            let held = self.locate(members, &items, apart, false).await;
            for ((item, named), held) in items.into_iter().zip(named).zip(&held) {
                visit(Located { item, named, held, members });
            }
        }
    }

    /// What each member has of each item. With `verify`, the nodes hash their files, and `apart` is not asked. A member
    /// that does not answer counts as away from then on.
    pub(crate) async fn locate(
        &self,
        members: &mut Members,
        items: &[Item],
        apart: Option<usize>,
        verify: bool,
    ) -> Vec<Vec<Holding>> {
        let (count, disks) = (members.disks.all.len(), &mut members.disks);
        let (mut held, mut ranks) = (vec![vec![Holding::Nothing; count]; items.len()], 0..FIRST_ASKED);
        let mut of_apart = Vec::new();
        while ranks.start < count {
            let mut questions = vec![Vec::new(); count];
            for (at, item) in
                items.iter().enumerate().filter(|&(at, item)| ranks.start == 0 || !disks.is_settled(item, &held[at]))
            {
                let order = if count > FIRST_ASKED { disks.ranked(item) } else { (0..count).collect() };
                order.into_iter().take(ranks.end).skip(ranks.start).for_each(|disk| questions[disk].push(at));
            }
            if let Some(apart) = apart {
                questions[apart] = (0..items.len()).filter(|_| ranks.start == 0 && !verify).collect();
            }
            let asked = disks.all.iter().zip(&questions).map(|(disk, about)| async move {
                let roots: Vec<_> = about.iter().filter(|_| disk.away_ms.is_none()).map(|&at| items[at].root).collect();
                self.replication.holdings(disk.node, &roots, verify).await
            });
            for (disk, answers) in join_all(asked).await.into_iter().enumerate() {
                match answers {
                    None => disks.all[disk].away_ms = Some(0),
                    Some(answers) if Some(disk) == apart => of_apart.extend(answers),
                    Some(answers) => questions[disk].iter().zip(answers).for_each(|(&at, it)| held[at][disk] = it),
                }
            }
            ranks = ranks.end..ranks.end * FIRST_ASKED;
        }
        if let Some(apart) = apart {
            held.iter_mut().zip(of_apart).for_each(|(held, it)| held[apart] = it);
        }
        held
    }
}
