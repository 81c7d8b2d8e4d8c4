//! Socket options.

use crate::syscall::Plan;
use crate::syscall::memory::{BAD, bytes, word64};
use crate::syscall::pack::{Pack, plausible};
use crate::syscall::unpack::When;

const SOL_SOCKET: u32 = 1;
/// Options whose value is a `struct sock_fprog`: a count, and a pointer to so many instructions.
const ATTACH_FILTER: u32 = 26;
const ATTACH_REUSEPORT_CBPF: u32 = 51;
/// Longest value that travels.
const VALUE_MAX: u64 = 1 << 20;

const SOL_IP: u32 = 0;
const SOL_TCP: u32 = 6;
const SOL_IPV6: u32 = 41;
const SOL_SCTP: u32 = 132;
const SOL_XDP: u32 = 283;

/// Options by which the kernel is told of other memory of the process, to use at once or from then on: that of packets that are received without
/// a copy (`XDP_UMEM_REG`, `TCP_ZEROCOPY_RECEIVE`), counters and rules of packet filters, the addresses of `sctp_connectx`.
fn tells_of_memory(level: u32, name: u32, sets: bool) -> bool {
    match (level, name) {
        (SOL_XDP, 4) => sets,
        (SOL_IP | SOL_IPV6, 64..=127) => sets,
        (SOL_IP, 128..=191) => true,
        (SOL_TCP, 35) | (SOL_SCTP, 111) => !sets,
        _ => false,
    }
}

const WHY: &str = "socket option with pointers in its data";

/// setsockopt.
pub fn set(mut pack: Pack) -> Plan {
    pack.fd(0);
    let (level, name) = (pack.args[1] as u32, pack.args[2] as u32);
    if tells_of_memory(level, name, true) {
        return Plan::GoHome(WHY);
    }
    let len = (pack.args[4] as i32).max(0) as u64;
    if level == SOL_SOCKET && matches!(name, ATTACH_FILTER | ATTACH_REUSEPORT_CBPF) && len == 16 {
        filter(&mut pack);
    } else {
        pack.arg_in(3, len);
    }
    pack.finish()
}

fn filter(pack: &mut Pack) {
    const INSTRUCTION: usize = 8;
    let Some(program) = pack.arg_bytes(3, 16) else {
        return;
    };
    let count = usize::from(u16::from_le_bytes([program[0], program[1]]));
    let code = bytes(pack.mem, word64(&program, 8), count * INSTRUCTION);
    let holder = pack.input(program);
    pack.point_arg(3, holder);
    match code {
        Ok(code) => {
            let id = pack.input(code);
            pack.point_inside(holder, 8, id, 0);
        }
        Err(_) => pack.set_word(holder, 8, BAD),
    }
}

const SO_GET_FILTER: u32 = 26;
/// Most instructions of a filter, as in the kernel.
const INSTRUCTIONS_MAX: u64 = 4096;

/// getsockopt: some options read their value's place too, so it travels both ways.
pub fn get(mut pack: Pack) -> Plan {
    pack.fd(0);
    if tells_of_memory(pack.args[1] as u32, pack.args[2] as u32, false) {
        return Plan::GoHome(WHY);
    }
    let (value, len_addr) = (pack.args[3], pack.args[4]);
    let Some(room) = pack.arg_bytes(4, 4) else {
        pack.args[3] = BAD;
        return pack.finish();
    };
    let most = (u32::from_le_bytes([room[0], room[1], room[2], room[3]]) as i32).max(0) as u64;
    let counter = pack.in_out(room);
    pack.point_arg(4, counter);
    pack.give(counter, 0, len_addr, 4, When::Success);
    let most = most.min(VALUE_MAX);
    if (pack.args[1] as u32, pack.args[2] as u32) == (SOL_SOCKET, SO_GET_FILTER) {
        // The length is one of instructions.
        let all = most.min(INSTRUCTIONS_MAX) * 8;
        pack.arg_in_out(3, all, When::Success);
    } else if plausible(value) {
        let id = match bytes(pack.mem, value, most as usize) {
            Ok(old) => pack.in_out(old),
            Err(_) => pack.output(most),
        };
        pack.point_arg(3, id);
        pack.give_by(id, value, most, 0, (counter, 0, 4), When::Success);
    }
    pack.finish()
}
