//! Structure-aware mutation of protobuf messages, without a schema.
//!
//! A byte-level change of size breaks every enclosing length, so it rarely reaches a nested field. This
//! mutator descends to one field, changes it and encodes the enclosing messages again.

use fastrand::Rng;
use libfuzzer_sys::fuzzer_mutate;
use prost::encoding::{WireType, bytes, decode_key, decode_varint, uint64};

#[derive(Clone)]
enum Value {
    Number(u64),
    Bytes(Vec<u8>),
}

/// Mutates the first `size` bytes of `buffer`, and returns the new size.
pub fn mutate(buffer: &mut [u8], size: usize, size_max: usize, seed: u32) -> usize {
    let mut input = buffer[..size].to_vec();
    mutate_nested(&mut input, &mut Rng::with_seed(seed.into()));
    input.truncate(size_max);
    buffer[..input.len()].copy_from_slice(&input);
    input.len()
}

fn mutate_nested(input: &mut Vec<u8>, rng: &mut Rng) {
    // A sealed shard record has its format, kind and checksum before the message.
    let start = if matches!(input[..], [1, _, 0, 0, 0, 0, ..]) {
        6
    } else {
        0
    };
    let Some(mut fields) = parse(&input[start..]).filter(|_| rng.u8(..20) > 0) else {
        return mutate_flat(input, rng);
    };
    mutate_fields(&mut fields, rng);
    input.truncate(start);
    for (tag, value) in fields {
        match value {
            Value::Number(number) => uint64::encode(tag, &number, input),
            Value::Bytes(content) => bytes::encode(tag, &content, input),
        }
    }
}

fn parse(mut input: &[u8]) -> Option<Vec<(u32, Value)>> {
    let mut fields = Vec::new();
    while !input.is_empty() {
        let (tag, kind) = decode_key(&mut input).ok()?;
        let number = decode_varint(&mut input).ok()?;
        let value = match kind {
            WireType::Varint => Value::Number(number),
            WireType::LengthDelimited => Value::Bytes(input.split_off(..number as usize)?.to_vec()),
            _ => return None,
        };
        fields.push((tag, value));
    }
    Some(fields)
}

fn mutate_fields(fields: &mut Vec<(u32, Value)>, rng: &mut Rng) {
    let tags = if rng.bool() { 1..8 } else { 1..64 };
    let tag = rng.u32(tags);
    if fields.is_empty() || rng.u8(..16) == 0 {
        let value = if rng.bool() {
            Value::Number(boundary(rng))
        } else {
            Value::Bytes(Vec::new())
        };
        return fields.push((tag, value));
    }
    let (at, other) = (rng.usize(..fields.len()), rng.usize(..fields.len()));
    match (rng.u8(..24), &mut fields[at].1) {
        (0, _) => drop(fields.remove(at)),
        (1, _) => fields.insert(other, fields[at].clone()),
        (2, _) => fields.swap(at, other),
        (3, _) => fields[at].0 = tag,
        (_, Value::Number(number)) => *number = boundary(rng),
        (_, Value::Bytes(content)) => mutate_nested(content, rng),
    }
}

/// Mutates text or a fixed binary layout.
fn mutate_flat(input: &mut Vec<u8>, rng: &mut Rng) {
    let size = input.len();
    if input.starts_with(b"{") && rng.bool() {
        replace_json_number(input, rng);
    } else if size >= 8 && rng.u8(..3) == 0 {
        let at = rng.usize(..=size - 8) / 4 * 4;
        input[at..at + 8].copy_from_slice(&boundary(rng).to_be_bytes());
    } else {
        let size_max = if rng.bool() { size.max(1) } else { size + 64 };
        input.resize(size_max, 0);
        let size = fuzzer_mutate(input, size, size_max);
        input.truncate(size);
    }
}

fn replace_json_number(text: &mut Vec<u8>, rng: &mut Rng) {
    let is_numeric = |at: &usize| b"0123456789.-e".contains(&text[*at]);
    let mut starts = (rng.usize(1..=text.len())..text.len()).filter(|at| b":[,".contains(&text[at - 1]));
    let Some(start) = starts.find(is_numeric) else {
        return;
    };
    let length = (start..text.len()).take_while(is_numeric).count();
    let number = match rng.bool() {
        true => boundary(rng).to_string(),
        false => format!("{}e{}", rng.i8(-3..=3), rng.i8(-46..=40)),
    };
    text.splice(start..start + length, number.into_bytes());
}

/// A small number, or one next to a power of two.
fn boundary(rng: &mut Rng) -> u64 {
    match rng.u8(..4) {
        0 => u64::MAX - rng.u64(..2),
        1 => (1 << rng.u32(..64)) - rng.u64(..2),
        _ => rng.u64(..12),
    }
}
