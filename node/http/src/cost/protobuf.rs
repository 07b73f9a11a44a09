//! Counts the list elements of a protobuf message as its bytes arrive. Keys and values are skipped.

use std::collections::BTreeMap;

use prost_reflect::{DescriptorPool, FieldDescriptor, Kind};

use super::{Cost, ELEMENT_BYTES, ELEMENTS_MAX, TooManyElements};

/// prost's limit.
const DEPTH_MAX: usize = 100;
/// One byte of a packed list becomes up to eight, in a vector that has just doubled.
const PACKED_GROWTH: usize = 16;

/// Where the messages of some `.proto` files have lists.
pub struct Schema {
    /// For each message, the fields that are lists or messages.
    messages: Vec<Vec<Field>>,
    /// Indices by message name, and by the path of each method that takes the message.
    names: BTreeMap<String, usize>,
}

/// One message of a [`Schema`].
#[derive(Clone, Copy)]
pub struct Shape {
    schema: &'static Schema,
    index: usize,
}

#[derive(Clone, Copy)]
struct Field {
    number: u64,
    is_list: bool,
    content: Content,
}

#[derive(Clone, Copy)]
enum Content {
    Message(usize),
    Bytes,
    Numbers,
}

impl Schema {
    /// From an encoded `FileDescriptorSet`.
    ///
    /// # Panics
    /// If that is invalid.
    pub fn new(descriptors: &[u8]) -> Self {
        let pool = DescriptorPool::decode(descriptors).expect("the build produces valid descriptors");
        let mut names: BTreeMap<String, usize> = pool
            .all_messages()
            .map(|message| message.full_name().to_owned())
            .zip(0..)
            .collect();
        let describe = |field: FieldDescriptor| {
            let is_list = field.is_list() || field.is_map();
            let content = match field.kind() {
                Kind::Message(nested) => Content::Message(names[nested.full_name()]),
                _ if !is_list => return None,
                Kind::Bytes | Kind::String => Content::Bytes,
                _ => Content::Numbers,
            };
            Some(Field {
                number: field.number().into(),
                is_list,
                content,
            })
        };
        let messages = pool
            .all_messages()
            .map(|message| message.fields().filter_map(describe).collect())
            .collect();
        for service in pool.services() {
            for method in service.methods() {
                let path = format!("/{}/{}", service.full_name(), method.name());
                names.insert(path, names[method.input().full_name()]);
            }
        }
        Self { messages, names }
    }

    /// The message with this full name, or the request of the method at this path.
    pub fn shape(&'static self, name: &str) -> Option<Shape> {
        Some(Shape {
            schema: self,
            index: *self.names.get(name)?,
        })
    }

    /// Applies the limit on elements to a message that came inside another. Short ones are not read.
    pub fn check(&'static self, name: &str, message: &[u8]) -> Result<(), TooManyElements> {
        if message.len() <= 2 * ELEMENTS_MAX {
            return Ok(());
        }
        self.shape(name)
            .ok_or(TooManyElements)?
            .cost(message)
            .check()
            .map(drop)
    }
}

impl Shape {
    /// The cost of a complete message.
    pub fn cost(self, message: &[u8]) -> Cost {
        let elements = Counter::new(self, message.len()).feed(message);
        Cost {
            bytes: message.len(),
            elements,
        }
    }
}

/// A push parser of one message.
pub(super) struct Counter {
    schema: &'static Schema,
    /// The innermost open message, and the offset of its end.
    current: (usize, usize),
    outer: Vec<(usize, usize)>,
    offset: usize,
    state: State,
    varint: u64,
    shift: u32,
}

#[derive(Clone, Copy)]
enum State {
    Key,
    Number,
    Length(Content),
    Skip(usize),
    /// A decoder may get further before it notices, so the rest counts as empty elements.
    Malformed,
}

impl Counter {
    pub(super) fn new(Shape { schema, index }: Shape, length: usize) -> Self {
        Self {
            schema,
            current: (index, length),
            outer: Vec::new(),
            offset: 0,
            state: State::Key,
            varint: 0,
            shift: 0,
        }
    }

    /// Returns the number of elements that begin in `piece`.
    pub(super) fn feed(&mut self, mut piece: &[u8]) -> usize {
        let mut elements = 0;
        while let Some(&byte) = piece.first() {
            let taken = match self.state {
                State::Malformed => return elements + piece.len().div_ceil(2),
                State::Skip(left) => left.min(piece.len()),
                _ => 1,
            };
            (piece, self.offset) = (&piece[taken..], self.offset + taken);
            self.state = match self.state {
                _ if self.offset > self.current.1 || self.shift >= u64::BITS => State::Malformed,
                State::Skip(left) if left > taken => State::Skip(left - taken),
                State::Skip(_) => self.end_field(),
                state => match (self.push_varint(byte), state) {
                    (None, _) => state,
                    (Some(key), State::Key) => self.begin_field(key, &mut elements),
                    (Some(length), State::Length(content)) => self.enter(content, length, &mut elements),
                    (Some(_), _) => self.end_field(),
                },
            };
        }
        elements
    }

    fn push_varint(&mut self, byte: u8) -> Option<u64> {
        self.varint |= u64::from(byte & 0x7f) << self.shift;
        self.shift = if byte < 0x80 { 0 } else { self.shift + 7 };
        (byte < 0x80).then(|| std::mem::take(&mut self.varint))
    }

    fn begin_field(&self, key: u64, elements: &mut usize) -> State {
        let field = self.schema.messages[self.current.0]
            .iter()
            .find(|field| field.number == key >> 3);
        *elements += usize::from(field.is_some_and(|field| field.is_list));
        match key & 7 {
            0 => State::Number,
            1 => State::Skip(8),
            2 => State::Length(field.map_or(Content::Bytes, |field| field.content)),
            5 => State::Skip(4),
            _ => State::Malformed,
        }
    }

    fn enter(&mut self, content: Content, length: u64, elements: &mut usize) -> State {
        if length > (self.current.1 - self.offset) as u64 || self.outer.len() > DEPTH_MAX {
            return State::Malformed;
        }
        let length = length as usize;
        match content {
            _ if length == 0 => self.end_field(),
            Content::Message(index) => {
                self.outer.push(std::mem::replace(
                    &mut self.current,
                    (index, self.offset + length),
                ));
                State::Key
            }
            Content::Bytes => State::Skip(length),
            Content::Numbers => {
                *elements += length * PACKED_GROWTH / ELEMENT_BYTES;
                State::Skip(length)
            }
        }
    }

    fn end_field(&mut self) -> State {
        while self.offset == self.current.1
            && let Some(outer) = self.outer.pop()
        {
            self.current = outer;
        }
        State::Key
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use prost::Message;
    use prost_reflect::prost_types::DescriptorProto;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    static SCHEMA: LazyLock<Schema> =
        LazyLock::new(|| Schema::new(&DescriptorPool::global().encode_to_vec()));

    fn tree(random: &mut StdRng, depth: usize) -> DescriptorProto {
        DescriptorProto {
            // Looks like a list, and is none.
            name: Some("\x1a\0".repeat(random.random_range(0..4))),
            nested_type: (0..random.random_range(0..=depth))
                .map(|_| tree(random, depth - 1))
                .collect(),
            reserved_name: vec![String::new(); random.random_range(0..3)],
            ..Default::default()
        }
    }

    fn elements(tree: &DescriptorProto) -> usize {
        tree.reserved_name.len()
            + tree
                .nested_type
                .iter()
                .map(|nested| 1 + elements(nested))
                .sum::<usize>()
    }

    #[test]
    fn the_count_is_exact_in_any_pieces_and_never_too_low_for_a_damaged_message() {
        let shape = SCHEMA.shape("google.protobuf.DescriptorProto").unwrap();
        for seed in 0..2_000 {
            let mut random = StdRng::seed_from_u64(seed);
            let message = tree(&mut random, 5);
            let mut bytes = message.encode_to_vec();
            let mut counter = Counter::new(shape, bytes.len());
            let counted: usize = bytes
                .chunks(random.random_range(1..20))
                .map(|piece| counter.feed(piece))
                .sum();
            assert_eq!(counted, elements(&message), "seed {seed}");

            let at = random.random_range(0..bytes.len());
            bytes[at] = random.random();
            let mut partial = DescriptorProto::default();
            drop(partial.merge(&bytes[..]));
            assert!(shape.cost(&bytes).elements >= elements(&partial), "seed {seed}");
        }
    }
}
