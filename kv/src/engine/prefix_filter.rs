//! Bloom filters that tell, without a seek, which values an index lacks in one bucket.
//!
//! A filter covers the keys of `data` that share a prefix of [`INDEX_PREFIX_LEN`] bytes, and holds
//! the [element](crate::encoding) that follows the prefix in each. An element sets bits in one word
//! (Putze et al., "Cache-, Hash- and Space-Efficient Bloom Filters", WEA 2007).
//!
//! Searches build a filter in steps, each of which costs about as much as the seeks that the search
//! makes instead. Writes add their keys, so a filter stays valid. One that has become too full is
//! removed, and built again.
//!
//! # Consistency
//!
//! A complete filter has every key that `data` has under its prefix (invariant `prefix-filter`):
//!
//! - A write adds its keys, or removes their filters, *before* it reaches the engine.
//! - A filter is created while no write is in progress, and its steps open their iterators later.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use super::cache_budget::HeapUsage;
use super::{Cf, Engine, WriteBatch, WriteOp};
use crate::{Result, encoding, safeguard, tunable};

/// Length of the key prefix that identifies a table or index in one bucket.
pub const INDEX_PREFIX_LEN: usize = 5;

/// The number of keys that an iterator steps over in the time of one seek.
const KEYS_PER_SEEK: usize = 8;

/// Elements for each word of a new filter, and of a full one. With 5 bits for each element, about
/// 0.05 % and 0.4 % of the absent ones pass.
const NEW_LOAD: usize = 2;
const FULL_LOAD: usize = 4;
const BITS_PER_ELEMENT: u32 = 5;

/// One filter may take this part of the capacity, so that those of an index fit together.
const MIN_FILTERS: usize = 128;

/// The memory of a filter beyond its words.
const OVERHEAD_BYTES: usize = 128;

type Prefix = [u8; INDEX_PREFIX_LEN];

/// The filters of one engine, which must announce all changes of `data`.
pub struct PrefixFilters {
    state: Mutex<Filters>,
    /// The number of writes in progress. It grows only while `state` is locked.
    writes: AtomicUsize,
    usage: HeapUsage,
    capacity: usize,
}

/// A value to look for, as the hash of its encoding.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Element(u64);

/// A write in progress. It must be dropped only after the write has reached the engine.
pub struct FilterWriteGuard<'a>(&'a PrefixFilters);

#[derive(Default)]
struct Filters {
    by_prefix: BTreeMap<Prefix, Filter>,
    /// Numbers filters and their uses. Only grows.
    counter: u64,
    bytes: usize,
}

struct Filter {
    id: u64,
    last_use: u64,
    content: Content,
}

enum Content {
    /// Has the keys below `next`, and all that were written since the filter was created.
    Partial { elements: Vec<Element>, next: Vec<u8> },
    /// `spare` is the number of elements that may still be added.
    Complete { words: Box<[u64]>, spare: usize },
    /// The prefix has too many elements.
    Refused,
}

impl Element {
    /// Returns the element that all keys in `[start, end)` have after their first `offset` bytes,
    /// if they share these and an element. Also returns the offset at which it ends.
    pub fn of_span(start: &[u8], end: &[u8], offset: usize) -> Option<(Element, usize)> {
        let shared = &start[..offset + element_len(start.get(offset..)?)?];
        let limit = encoding::prefix_end(shared);
        (!end.is_empty() && end <= &limit[..]).then(|| (Element::new(&shared[offset..]), shared.len()))
    }

    /// Returns `None` if no element follows the prefix. Such a key is in no span that has one.
    fn of_key(key: &[u8]) -> Option<Element> {
        let rest = key.get(INDEX_PREFIX_LEN..)?;
        Some(Element::new(&rest[..element_len(rest)?]))
    }

    /// The hasher has fixed keys, as deterministic simulation requires.
    fn new(encoded: &[u8]) -> Element {
        let mut hasher = DefaultHasher::new();
        hasher.write(encoded);
        Element(hasher.finish())
    }

    /// Returns the position of its word among `words`, and its bits in that word.
    fn bits(self, words: usize) -> (usize, u64) {
        let mask = (0..BITS_PER_ELEMENT).fold(0, |mask, n| mask | 1 << ((self.0 >> (6 * n)) & 63));
        ((((self.0 >> 32) * words as u64) >> 32) as usize, mask)
    }
}

impl PrefixFilters {
    /// Creates a set of filters that grows to `capacity` bytes.
    pub fn new(capacity: usize) -> PrefixFilters {
        let (state, usage) = Default::default();
        PrefixFilters { state, writes: AtomicUsize::new(0), usage, capacity }
    }

    /// Returns the memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        self.usage.get()
    }

    /// Passes `search` a test that is true for each element that follows `prefix` in `data`, and
    /// false for nearly all others. `search` must not use the engine.
    ///
    /// Returns `None` if there is no filter yet, after a step towards one that costs about as much
    /// as `seeks` seeks. `engine` must be the engine of the filters. Fails if it cannot be read.
    pub fn search<T>(
        &self,
        engine: &dyn Engine,
        prefix: Prefix,
        seeks: usize,
        search: impl FnOnce(&dyn Fn(Element) -> bool) -> T,
    ) -> Result<Option<T>> {
        let mut state = self.state.lock();
        state.counter += 1;
        let now = state.counter;
        if !state.by_prefix.contains_key(&prefix) {
            if self.writes.load(Ordering::SeqCst) > 0 {
                return Ok(None);
            }
            let content = Content::Partial { elements: Vec::new(), next: prefix.to_vec() };
            state.insert(prefix, Filter { id: now, last_use: now, content });
        }
        let filter = state.by_prefix.get_mut(&prefix).expect("the filter exists or was inserted");
        filter.last_use = now;
        let (id, from) = match &filter.content {
            Content::Complete { words, .. } => {
                return Ok(Some(search(&|element| {
                    let (word, mask) = element.bits(words.len());
                    words[word] & mask == mask
                })));
            }
            Content::Refused => return Ok(None),
            Content::Partial { next, .. } => (filter.id, next.clone()),
        };
        drop(state);
        let step = read_elements(engine, &from, seeks.max(1) * tunable!(KEYS_PER_SEEK).max(1))?;
        self.finish_step(prefix, (id, &from), step);
        Ok(None)
    }

    /// Adds the result of [`read_elements`] at `from`, unless another search has been first.
    fn finish_step(&self, prefix: Prefix, (id, from): (u64, &[u8]), step: (Vec<Element>, Option<Vec<u8>>)) {
        let mut state = self.state.lock();
        let Some(mut filter) = state.remove(&prefix) else { return };
        if let Content::Partial { elements, next } = &mut filter.content
            && filter.id == id
            && next == from
        {
            elements.extend(step.0);
            match step.1 {
                _ if elements.len() > self.max_elements() => filter.content = Content::Refused,
                Some(key) => *next = key,
                None => filter.content = Content::complete(elements),
            }
        }
        state.insert(prefix, filter);
        self.evict(&mut state);
    }

    /// Announces a write of `batch`.
    pub fn begin_write(&self, batch: &WriteBatch) -> FilterWriteGuard<'_> {
        self.begin_change(|state| {
            for op in &batch.ops {
                match op {
                    WriteOp::Put { cf: Cf::Data, key, .. } => state.add_key(key, self.max_elements()),
                    WriteOp::DeleteRange { cf: Cf::Data, start, end } => state.remove_overlapping(start, end),
                    _ => {}
                }
            }
        })
    }

    /// Announces an ingestion of keys from `first` to `last` inclusive. An empty `last` means no
    /// upper bound.
    pub fn begin_ingestion(&self, cf: Cf, first: &[u8], last: &[u8]) -> Option<FilterWriteGuard<'_>> {
        (cf == Cf::Data).then(|| self.begin_change(|state| state.remove_overlapping(first, last)))
    }

    fn begin_change(&self, record: impl FnOnce(&mut Filters)) -> FilterWriteGuard<'_> {
        let mut state = self.state.lock();
        self.writes.fetch_add(1, Ordering::SeqCst);
        if safeguard!(stale_prefix_filter, !state.by_prefix.is_empty()) {
            record(&mut state);
            self.evict(&mut state);
        }
        FilterWriteGuard(self)
    }

    fn max_elements(&self) -> usize {
        self.capacity / MIN_FILTERS / size_of::<u64>() * NEW_LOAD
    }

    /// Removes the less recently used half of the filters as often as necessary, and publishes the
    /// memory in use.
    fn evict(&self, state: &mut Filters) {
        while state.bytes > self.capacity {
            let mut uses =
                Vec::from_iter(state.by_prefix.iter().map(|(prefix, filter)| (filter.last_use, *prefix)));
            uses.sort_unstable();
            for (_, prefix) in &uses[..uses.len().div_ceil(2)] {
                state.remove(prefix);
            }
        }
        self.usage.grow(state.bytes.wrapping_sub(self.usage.get()));
    }
}

impl Drop for FilterWriteGuard<'_> {
    fn drop(&mut self) {
        self.0.writes.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Filters {
    fn insert(&mut self, prefix: Prefix, filter: Filter) {
        self.bytes += filter.content.bytes();
        self.by_prefix.insert(prefix, filter);
    }

    fn remove(&mut self, prefix: &Prefix) -> Option<Filter> {
        self.by_prefix.remove(prefix).inspect(|filter| self.bytes -= filter.content.bytes())
    }

    fn add_key(&mut self, key: &[u8], max_elements: usize) {
        let Some(prefix) = key.first_chunk::<INDEX_PREFIX_LEN>() else { return };
        let Some(Filter { content, .. }) = self.by_prefix.get_mut(prefix) else { return };
        let Some(element) = Element::of_key(key) else { return };
        let before = content.bytes();
        let has_room = content.add(element, max_elements);
        self.bytes += content.bytes() - before;
        if !has_room {
            self.remove(prefix);
        }
    }

    /// Removes the filters that may cover a key from `first` to `last` inclusive.
    fn remove_overlapping(&mut self, first: &[u8], last: &[u8]) {
        let mut from = Prefix::default();
        from.iter_mut().zip(first).for_each(|(to, byte)| *to = *byte);
        let prefixes = self.by_prefix.range(from..).map(|(prefix, _)| *prefix);
        for prefix in Vec::from_iter(prefixes.take_while(|prefix| last.is_empty() || &prefix[..] <= last)) {
            self.remove(&prefix);
        }
    }
}

impl Content {
    fn complete(elements: &[Element]) -> Content {
        let mut words = vec![0; elements.len() / NEW_LOAD + 1].into_boxed_slice();
        for element in elements {
            let (word, mask) = element.bits(words.len());
            words[word] |= mask;
        }
        Content::Complete { spare: words.len() * FULL_LOAD - elements.len(), words }
    }

    /// Returns false if the filter is too full to be kept.
    fn add(&mut self, element: Element, max_elements: usize) -> bool {
        match self {
            Content::Partial { elements, .. } => {
                elements.push(element);
                elements.len() <= max_elements
            }
            Content::Complete { words, spare } => {
                let (word, mask) = element.bits(words.len());
                *spare -= usize::from(words[word] & mask != mask);
                words[word] |= mask;
                *spare > 0
            }
            Content::Refused => true,
        }
    }

    fn bytes(&self) -> usize {
        OVERHEAD_BYTES
            + match self {
                Content::Partial { elements, .. } => elements.capacity() * size_of::<Element>(),
                Content::Complete { words, .. } => size_of_val(&**words),
                Content::Refused => 0,
            }
    }
}

/// Returns the distinct elements of up to `count` keys that start at `from` and have its prefix,
/// and the next such key.
fn read_elements(engine: &dyn Engine, from: &[u8], count: usize) -> Result<(Vec<Element>, Option<Vec<u8>>)> {
    let mut keys = engine.iter(Cf::Data, from, &encoding::prefix_end(&from[..INDEX_PREFIX_LEN]))?;
    let mut elements = Vec::new();
    keys.seek_to_first();
    for _ in 0..count {
        if !keys.valid() {
            break;
        }
        let element = Element::of_key(keys.key());
        elements.extend(element.filter(|element| elements.last() != Some(element)));
        keys.next_key();
    }
    keys.status()?;
    Ok((elements, keys.valid().then(|| keys.key().to_vec())))
}

fn element_len(bytes: &[u8]) -> Option<usize> {
    let mut rest = bytes;
    encoding::skip(&mut rest).ok()?;
    Some(bytes.len() - rest.len())
}
