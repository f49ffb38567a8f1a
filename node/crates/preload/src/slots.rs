//! The memory through which all processes of a job hand their records to the tracer. It belongs to the tracer, so it
//! keeps the records of a process that is killed.
//!
//! A thread claims a slot before its call, and marks it as done before it returns. No thread waits for another, and one
//! that dies in between only costs its slot. A call that finds no free slot stops for the tracer, which then frees them.

use core::cell::UnsafeCell;
use core::sync::atomic::AtomicU64;
use core::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};

use crate::system::{call, numbers};

const WORDS: usize = 16;
const COUNT: usize = WORDS * 64;
/// Calls about longer paths stop for the tracer.
pub const PATH_MAX: usize = 456;

/// What a call has done, and what it has found.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct CallRecord {
    /// The records of one thread have rising numbers.
    pub number: u64,
    pub thread: i32,
    /// One of the constants below.
    pub kind: u32,
    /// The flags of `open` or of `fstatat`.
    pub flags: i32,
    /// 0 if the path was absent.
    pub is_present: u32,
    /// The inode, the size, and the seconds and nanoseconds of the last change. [`Self::ACCESS`] does not learn them.
    pub stamp: [u64; 4],
    /// An absolute path, or the name of a variable, which ends with a zero byte.
    pub path: [u8; PATH_MAX],
}

impl CallRecord {
    pub const OPEN: u32 = 0;
    pub const STAT: u32 = 1;
    pub const ACCESS: u32 = 2;
    /// It has no flags and no result.
    pub const GETENV: u32 = 3;
}

/// It begins as zeros.
#[repr(C)]
pub struct RecordSlots {
    next_number: AtomicU64,
    /// One bit for each slot.
    claimed: [AtomicU64; WORDS],
    done: [AtomicU64; WORDS],
    records: [UnsafeCell<CallRecord>; COUNT],
}

/// A slot that belongs to one thread.
pub(crate) struct ClaimedSlot<'a> {
    slots: &'a RecordSlots,
    index: usize,
}

impl RecordSlots {
    pub(crate) fn claim(&self) -> Option<ClaimedSlot<'_>> {
        let number = self.next_number.fetch_add(1, Relaxed);
        let mut slot = ClaimedSlot { slots: self, index: number as usize % COUNT };
        if self.claimed[slot.index / 64].fetch_or(slot.bit(), Acquire) & slot.bit() != 0 {
            return None;
        }
        slot.record().number = number;
        Some(slot)
    }

    /// Passes on a copy of each finished record, in no order, and frees its slot.
    pub fn take_done(&self, mut take: impl FnMut(CallRecord)) {
        for word in (0..WORDS).filter(|&word| self.done[word].load(Relaxed) != 0) {
            let bits = self.done[word].swap(0, AcqRel);
            for bit in (0..64).filter(|bit| bits & 1 << bit != 0) {
                // SAFETY: no thread writes a slot that is done, and all bytes make a valid record.
                take(unsafe { self.records[word * 64 + bit].get().read_volatile() });
            }
            self.claimed[word].fetch_and(!bits, Release);
        }
    }
}

impl ClaimedSlot<'_> {
    fn bit(&self) -> u64 {
        1 << (self.index % 64)
    }

    pub(crate) fn record(&mut self) -> &mut CallRecord {
        // SAFETY: this thread has set the bit of the slot.
        unsafe { &mut *self.slots.records[self.index].get() }
    }

    pub(crate) fn finish(mut self, kind: u32) {
        let record = self.record();
        // SAFETY: the call has no arguments.
        (record.kind, record.thread) = (kind, unsafe { call(numbers::GETTID, [0; 6]) } as i32);
        self.slots.done[self.index / 64].fetch_or(self.bit(), Release);
    }

    pub(crate) fn give_back(self) {
        self.slots.claimed[self.index / 64].fetch_and(!self.bit(), Release);
    }
}
