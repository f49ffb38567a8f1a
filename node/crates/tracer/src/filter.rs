//! The seccomp filter of a traced job. It stops the calls of `calls.rs`, except those that are recorded in another way or
//! have no path.

use libc::{BPF_ABS, BPF_ALU, BPF_JEQ, BPF_JMP, BPF_K, BPF_LD, BPF_RET, BPF_W, BPF_X, sock_filter};

use crate::calls::{self, ARCHITECTURE, FIRST_UNKNOWN};
use crate::sys;

/// Offsets in `struct seccomp_data`. Those of wider fields lead to their low halves.
const NUMBER: u32 = 0;
const OF_ARCHITECTURE: u32 = 4;
const INSTRUCTION: u32 = 8;
/// An error with this bit has a byte of the distance that [`distance_in_fstat`] measures.
const MEASURED: u32 = 0x800;

const fn argument(position: u32) -> u32 {
    16 + 8 * position
}

const fn rule(code: u32, k: u32) -> sock_filter {
    sock_filter { code: code as u16, jt: 0, jf: 0, k }
}

const fn load(offset: u32) -> sock_filter {
    rule(BPF_LD | BPF_W | BPF_ABS, offset)
}

/// Skips some rules, depending on the loaded value.
const fn skip(test: u32, value: u32, if_true: u8, if_false: u8) -> sock_filter {
    sock_filter { jt: if_true, jf: if_false, ..rule(BPF_JMP | test | BPF_K, value) }
}

const TO_SECOND_REGISTER: sock_filter = rule(libc::BPF_MISC | libc::BPF_TAX, 0);
const ALLOW: sock_filter = rule(BPF_RET | BPF_K, libc::SECCOMP_RET_ALLOW);
const TRACE: sock_filter = rule(BPF_RET | BPF_K, libc::SECCOMP_RET_TRACE);
/// Loads the distance from the instruction of a call to its path.
const DISTANCE: [sock_filter; 4] =
    [load(INSTRUCTION), TO_SECOND_REGISTER, load(argument(1)), rule(BPF_ALU | libc::BPF_SUB | BPF_X, 0)];

/// Only `io_uring_setup` fails, because the files that a ring opens cannot be seen. Docker refuses that call too, so
/// libraries such as libuv work without it.
pub(crate) fn rules(distance_in_fstat: Option<u32>) -> Vec<sock_filter> {
    let mut rules = vec![load(OF_ARCHITECTURE), skip(BPF_JEQ, ARCHITECTURE, 1, 0), TRACE, load(NUMBER)];
    rules.extend([skip(libc::BPF_JGE, FIRST_UNKNOWN as u32, 0, 1), TRACE]);
    let mut add = |number: libc::c_long, own: &[sock_filter]| {
        rules.push(skip(BPF_JEQ, number as u32, 0, own.len() as u8));
        rules.extend(own);
    };
    let marked = [load(argument(1)), TO_SECOND_REGISTER, load(argument(5)), rule(BPF_ALU | libc::BPF_XOR | BPF_X, 0)];
    let marked = [&marked[..], &[skip(BPF_JEQ, preload::MARK, 0, 1), ALLOW]].concat();
    let of_descriptor = distance_in_fstat.map(|distance| {
        let has_flag = [load(argument(3)), skip(BPF_JEQ, libc::AT_EMPTY_PATH as u32, 1, 0), TRACE];
        [&has_flag[..], &DISTANCE, &[skip(BPF_JEQ, distance, 0, 1), ALLOW]].concat()
    });
    add(libc::SYS_newfstatat, &[&marked[..], &of_descriptor.unwrap_or_default(), &[TRACE]].concat());
    for number in [libc::SYS_openat, libc::SYS_faccessat] {
        add(number, &[&marked[..], &[TRACE]].concat());
    }
    // Without an address, it sends on a connection, which was seen when it was made.
    add(libc::SYS_sendto, &[load(argument(5)), skip(BPF_JEQ, 0, 0, 1), ALLOW, TRACE]);
    add(libc::SYS_clone, &[load(argument(0)), skip(libc::BPF_JSET, libc::CLONE_UNTRACED as u32, 0, 1), TRACE, ALLOW]);
    add(libc::SYS_io_uring_setup, &[rule(BPF_RET | BPF_K, libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32)]);
    calls::numbers().for_each(|number| add(number, &[TRACE]));
    rules.push(ALLOW);
    rules
}

/// From 2.33 to 2.38, glibc implements `fstat` by `newfstatat` with an empty path, and so stops for each `fopen`. A filter
/// cannot read that path. But it is a constant of the library, so it has the same distance to the instruction of the call
/// in every process. A thread measures that with a filter of its own, whose errors have one byte of it each.
pub(crate) fn distance_in_fstat() -> Option<u32> {
    let measure = || {
        let mut rules = vec![load(NUMBER), skip(BPF_JEQ, libc::SYS_newfstatat as u32, 1, 0), ALLOW];
        rules.extend(DISTANCE);
        // The descriptor says how far to shift.
        rules.extend([rule(libc::BPF_ST, 0), load(argument(0)), TO_SECOND_REGISTER, rule(BPF_LD | libc::BPF_MEM, 0)]);
        rules.extend([rule(BPF_ALU | libc::BPF_RSH | BPF_X, 0), rule(BPF_ALU | libc::BPF_AND | BPF_K, 0xff)]);
        rules.push(rule(BPF_ALU | libc::BPF_OR | BPF_K, libc::SECCOMP_RET_ERRNO | MEASURED));
        rules.push(rule(BPF_RET | libc::BPF_A, 0));
        rustix::thread::set_no_new_privs(true).ok()?;
        sys::install_filter(&rules).ok()?;
        [0, 8, 16, 24].into_iter().try_fold(0, |distance, shift| {
            let errno = sys::fstat_of_libc(shift).err()?.raw_os_error()?.cast_unsigned();
            (errno & !0xff == MEASURED).then_some(distance | (errno & 0xff) << shift)
        })
    };
    // Without the distance, these calls only take longer.
    std::thread::Builder::new().spawn(measure).ok()?.join().ok()?
}
