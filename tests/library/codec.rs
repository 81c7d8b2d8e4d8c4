//! Properties of the wire codec and its framing, on random values of every shape that messages use.

use std::collections::BTreeMap;

use mos::wire::codec::{decode, encode};
use mos::wire::frame::{FrameBuffer, LIMIT, to_frame};
use serde::{Deserialize, Serialize};

use crate::support::random::{self, Random};
use crate::support::spoilt::noise;

const CASES: usize = 2000;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Value {
    Unit,
    Unsigned(u8, u16, u32, u64),
    Signed(i8, i16, i32, i64),
    Record { flag: bool, real: f64, text: String },
    Bytes(Vec<u8>),
    Optional(Option<Box<Value>>),
    List(Vec<Value>),
    Map(BTreeMap<u64, Value>),
}

/// A number of any magnitude, often next to a power of two.
fn number(random: &mut Random) -> u64 {
    let shift = random.below(64);
    let any = random.next() >> shift;
    *random.pick(&[any, !any, 1 << shift, (1 << shift) - 1])
}

fn value(random: &mut Random, depth: u32) -> Value {
    let n = number(random);
    let mut children = 0..if depth == 0 { 0 } else { random.below(4) };
    match random.below(8) {
        0 => Value::Unit,
        1 => Value::Unsigned(n as u8, n as u16, n as u32, n),
        2 => Value::Signed(n as i8, n as i16, n as i32, n as i64),
        3 => Value::Record {
            flag: n & 1 == 1,
            real: n as i64 as f64 / 7.0,
            text: String::from_utf8_lossy(&noise(random, 40)).into(),
        },
        4 => Value::Bytes(noise(random, 300)),
        5 => Value::Optional(children.next().map(|_| Box::new(value(random, depth - 1)))),
        6 => Value::List(children.map(|_| value(random, depth - 1)).collect()),
        _ => Value::Map(
            children
                .map(|_| (number(random), value(random, depth - 1)))
                .collect(),
        ),
    }
}

#[test]
fn a_value_is_decoded_from_its_exact_encoding_only() {
    let mut random = Random::new(random::seed());
    for _ in 0..CASES {
        let value = value(&mut random, 3);
        let mut bytes = encode(&value);
        assert_eq!(decode::<Value>(&bytes).unwrap(), value);
        let cut = random.below(bytes.len() as u64) as usize;
        assert!(
            decode::<Value>(&bytes[..cut]).is_err(),
            "{value:?} cut at {cut}"
        );
        bytes.push(random.next() as u8);
        assert!(
            decode::<Value>(&bytes).is_err(),
            "{value:?} with a trailing byte"
        );
    }
}

#[test]
fn frames_arrive_in_order_however_the_stream_is_split() {
    let mut random = Random::new(random::seed());
    let sent: Vec<Value> = (0..CASES).map(|_| value(&mut random, 3)).collect();
    let stream: Vec<u8> = sent.iter().flat_map(to_frame).collect();
    let (mut rest, mut buffer) = (&stream[..], FrameBuffer::new(LIMIT));
    let mut received: Vec<Value> = Vec::new();
    while !rest.is_empty() {
        let len = rest.len().min(random.below(100) as usize);
        buffer.feed(rest.split_off(..len).unwrap());
        received.extend(std::iter::from_fn(|| buffer.next().unwrap()));
    }
    assert_eq!(received, sent);
}
