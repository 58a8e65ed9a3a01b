// Batched iterators over a RocksDB column family. batched_iter.rs documents the interface.
//
// On every step, RocksDB's iterator checks for another source, an older version, a merge operand
// and a blob. This iterator reads the memtables and SST files directly. It stays on one source
// until another has a smaller key, which usually means a whole file, and returns the entries in
// pages.
//
// Visibility is the same as in RocksDB's iterator: the newest version of each key as of one
// sequence number, unless that version is a deletion. At a blob value or a deleted range of a file
// we fall back to RocksDB's iterator, which skips the range in one step. It also serves seeks and
// reverse iteration. Both read the same SuperVersion, so concurrent compactions do not affect the
// result.

#include <algorithm>
#include <cstring>
#include <memory>
#include <string>
#include <vector>

#include "db/arena_wrapped_db_iter.h"
#include "db/column_family.h"
#include "db/db_impl/db_impl.h"
#include "db/pinned_iterators_manager.h"
#include "db/range_del_aggregator.h"
#include "db/table_cache.h"
#include "db/version_set.h"
#include "rocksdb/c.h"

using namespace rocksdb;

struct cairn_entry {
  const char* key;
  size_t key_len;
  const char* value;
  size_t value_len;
};

struct cairn_page {
  const cairn_entry* entries;
  size_t count;
};

namespace {

using Entry = cairn_entry;
using Page = cairn_page;

// Entries in the first page and in the largest. The page size doubles after each page.
constexpr size_t kFewEntries = 16;
constexpr size_t kMostEntries = 256;
// A page ends after this many value bytes, including skipped values, because their blocks stay
// pinned until the next page.
constexpr size_t kPageBytes = 256 << 10;
// Initial size of a page's key buffer.
constexpr size_t kKeyBytes = 16 << 10;
// Maximum number of entries, including skipped ones, whose blocks can be pinned at once.
constexpr size_t kMostPassed = 4096;
// Number of versions of one key to step over in a memtable before seeking. A seek costs about 10
// steps, and a frequently updated row can have thousands of versions.
constexpr size_t kMostVersions = 8;
constexpr size_t kVersionsOfSeek = 10;
// Distance that a scan loads into the CPU cache ahead of its position in a block.
constexpr uintptr_t kPrefetchBytes = 2048;

// A consistent view of a column family.
struct State {
  DBImpl* db;
  ColumnFamilyHandleImpl* family;
  ColumnFamilyData* data;
  SuperVersion* version;
  SequenceNumber sequence;
  ReadOptions options;
  std::string lower, upper;
  Slice lower_bound, upper_bound;
  // Number of superseded or range-deleted versions skipped in memtables.
  mutable size_t superseded = 0;

  const InternalKeyComparator& order() const { return data->internal_comparator(); }
  bool IsBeyond(const Slice& user_key) const {
    return options.iterate_upper_bound != nullptr && user_key.compare(upper_bound) >= 0;
  }
};

// A forward merge of all sources, starting at the lower bound.
class Run {
 public:
  explicit Run(const State& state)
      : state_(state), removed_(&state.order(), state.sequence), keys_(new char[kKeyBytes]) {
    pins_.StartPinning();
    SuperVersion* version = state.version;
    std::vector<InternalIterator*> memtables;
    // An empty memtable can be skipped, because later writes are not visible.
    if (!version->mem->IsEmpty()) {
      memtables.push_back(version->mem->NewIterator(state.options, version->GetSeqnoToTimeMapping(), &arena_,
                                                    /*prefix_extractor=*/nullptr, /*for_flush=*/false));
      removed_.AddTombstones(std::unique_ptr<FragmentedRangeTombstoneIterator>(
          version->mem->NewRangeTombstoneIterator(state.options, state.sequence, /*immutable_memtable=*/false)));
    }
    version->imm->AddIterators(state.options, version->GetSeqnoToTimeMapping(), /*prefix_extractor=*/nullptr, &memtables,
                               &arena_);
    status_ = version->imm->AddRangeTombstoneIterators(state.options, &arena_, &removed_);
    const InternalKey first(state.lower_bound, kMaxSequenceNumber, kValueTypeForSeek);
    for (InternalIterator* memtable : memtables) {
      sources_.emplace_back();
      Source& source = sources_.back();
      source.entries = memtable;
      memtable->Seek(first.Encode());
      Settle(source, memtable->Valid());
    }
    const VersionStorageInfo& storage = *version->current->storage_info();
    for (int level = 0; level < storage.num_non_empty_levels(); level++) {
      const LevelFilesBrief& tables = storage.LevelFilesBrief(level);
      if (level == 0) {
        for (size_t table = 0; table < tables.num_files; table++) {
          if (state.order().Compare(tables.files[table].largest_key, first.Encode()) >= 0) {
            AddTables(level, tables, table, table + 1, first);
          }
        }
      } else if (tables.num_files > 0) {
        AddTables(level, tables, FindFile(state.order(), tables, first.Encode()), tables.num_files, first);
      }
    }
    for (Source& source : sources_) {
      if (source.is_valid) {
        sorted_.push_back(&source);
      }
    }
    std::sort(sorted_.begin(), sorted_.end(), Precedes);
    Choose();
  }

  ~Run() {
    for (Source& source : sources_) {
      if (source.tables != nullptr) {
        delete source.entries;
      } else {
        source.entries->~InternalIterator();
      }
    }
  }

  Run(const Run&) = delete;
  Run& operator=(const Run&) = delete;

  const Status& status() const { return status_; }

  // Whether RocksDB's iterator must take over at `last_key()`, which is covered by a range
  // tombstone or has a blob value.
  bool hands_over() const { return hands_over_; }
  Slice last_key() const { return last_; }

  Page Next() {
    // Only the last key of the previous page is still needed.
    before_.assign(last_.data(), last_.size());
    last_ = before_;
    LetGo();
    size_t count = 0, passed = 0, key_bytes = 0, value_bytes = 0;
    while (least_ != nullptr && count < most_) {
      if (++passed >= kMostPassed || value_bytes >= kPageBytes) {
        if (count > 0) {
          break;
        }
        LetGo();
        passed = value_bytes = 0;
      }
      const Slice key = ExtractUserKey(least_->key);
      uint64_t sequence;
      ValueType type;
      UnPackSequenceAndType(ExtractInternalKeyFooter(least_->key), &sequence, &type);
      if (sequence > state_.sequence || IsLast(key)) {
        const bool is_in_memory = least_->tables == nullptr;
        const bool seeks = is_in_memory && ++versions_ > kMostVersions;
        if (is_in_memory && sequence <= state_.sequence) {
          state_.superseded += seeks ? kVersionsOfSeek : 1;
        }
        if (seeks) {
          PassVersions(key, sequence > state_.sequence ? state_.sequence : 0);
        } else {
          value_bytes += least_->entries->value().size();
          Advance();
        }
        continue;
      }
      versions_ = 0;
      if (key_bytes + key.size() > key_room_) {
        if (count > 0) {
          break;
        }
        if (key.size() > key_room_) {
          key_room_ = key.size();
          keys_.reset(new char[key_room_]);
        }
        key_bytes = 0;
      }
      char* copy = keys_.get() + key_bytes;
      memcpy(copy, key.data(), key.size());
      key_bytes += key.size();
      last_ = Slice(copy, key.size());
      has_last_ = true;
      const bool is_removed =
          !removed_.IsEmpty() &&
          removed_.ShouldDelete(ParsedInternalKey(last_, sequence, type), RangeDelPositioningMode::kForwardTraversal);
      if (is_removed && least_->tables == nullptr) {
        // Newer entries may lie between these, so RocksDB cannot seek past them in their memtable.
        state_.superseded++;
      } else if (is_removed || type == kTypeBlobIndex) {
        hands_over_ = true;
        least_ = nullptr;
        break;
      } else if (type == kTypeValue) {
        const Slice value = least_->entries->value();
        page_[count++] = Entry{last_.data(), last_.size(), value.data(), value.size()};
        value_bytes += value.size();
        if (least_->tables != nullptr && most_ > kFewEntries) {
          Prefetch(value.data() + value.size(), least_->prefetched);
        }
      } else if (type != kTypeDeletion && type != kTypeSingleDeletion) {
        Fail(Status::Corruption("entry of an unknown type"));
        break;
      }
      Advance();
    }
    most_ = std::min(2 * most_, kMostEntries);
    return Page{page_, count};
  }

 private:
  // A memtable, one level-0 file, or all files of another level.
  struct Source {
    // Null until the first file is opened.
    InternalIterator* entries = nullptr;
    // Internal key of the current entry.
    Slice key;
    bool is_valid = false;
    // Null for a memtable.
    const LevelFilesBrief* tables = nullptr;
    size_t next_table = 0, end_table = 0;
    int level = 0;
    // The address up to which memory has been prefetched.
    uintptr_t prefetched = 0;
  };

  // Each entry's position depends on the length of the previous one, so without this the CPU would
  // wait for memory once per entry. Prefetching beyond the end of a block is harmless.
  static void Prefetch(const char* next_entry, uintptr_t& prefetched) {
    const auto position = reinterpret_cast<uintptr_t>(next_entry);
    if (prefetched < position || prefetched > position + 2 * kPrefetchBytes) {
      prefetched = position;
    }
    for (; prefetched < position + kPrefetchBytes; prefetched += CACHE_LINE_SIZE) {
      __builtin_prefetch(reinterpret_cast<const char*>(prefetched));
    }
  }

  // Releases the blocks and file iterators pinned for entries already consumed.
  void LetGo() {
    pins_.ReleasePinnedData();
    pins_.StartPinning();
  }

  void AddTables(int level, const LevelFilesBrief& tables, size_t next, size_t end, const InternalKey& first) {
    sources_.emplace_back();
    Source& source = sources_.back();
    source.tables = &tables;
    source.next_table = next;
    source.end_table = end;
    source.level = level;
    OpenTable(source, &first);
  }

  // Opens the next file that has entries, positioned at `first` if it is not null.
  void OpenTable(Source& source, const InternalKey* first) {
    source.is_valid = false;
    while (status_.ok() && source.next_table < source.end_table) {
      const FdWithKeyRange& table = source.tables->files[source.next_table++];
      if (state_.IsBeyond(ExtractUserKey(table.smallest_key))) {
        source.next_table = source.end_table;
        return;
      }
      if (source.entries != nullptr) {
        // The current page may still point into this file's blocks.
        pins_.PinIterator(source.entries);
      }
      source.entries = state_.data->table_cache()->NewIterator(
          state_.options, *state_.data->soptions(), state_.order(), *table.file_metadata, &removed_,
          state_.version->mutable_cf_options, /*table_reader_ptr=*/nullptr, /*file_read_hist=*/nullptr,
          TableReaderCaller::kUserIterator, /*arena=*/nullptr, /*skip_filters=*/false, source.level,
          /*max_file_size_for_l0_meta_pin=*/0, /*smallest_compaction_key=*/nullptr, /*largest_compaction_key=*/nullptr,
          /*allow_unprepared_value=*/false, /*range_del_read_seqno=*/nullptr, /*range_del_iter=*/nullptr,
          /*maybe_pin_table_handle=*/true);
      source.entries->SetPinnedItersMgr(&pins_);
      if (first != nullptr) {
        source.entries->Seek(first->Encode());
      } else {
        source.entries->SeekToFirst();
      }
      if (source.entries->Valid()) {
        source.key = source.entries->key();
        source.is_valid = true;
        return;
      }
      Fail(source.entries->status());
    }
  }

  void Settle(Source& source, bool is_valid) {
    source.is_valid = is_valid;
    if (is_valid) {
      source.key = source.entries->key();
      // Memtable iterators ignore the upper bound.
      if (source.tables == nullptr && state_.IsBeyond(ExtractUserKey(source.key))) {
        source.is_valid = false;
      }
    } else {
      Fail(source.entries->status());
      if (source.tables != nullptr) {
        OpenTable(source, nullptr);
      }
    }
  }

  // Advances the source with the smallest key.
  void Advance() {
    Source& source = *least_;
    IterateResult next;
    if (source.entries->NextAndGetResult(&next) && source.tables != nullptr) {
      source.key = next.key;
    } else {
      Settle(source, source.entries->Valid());
    }
    ChooseAfter(source);
  }

  // Skips the versions of `key` newer than `newest` in the memtable with the smallest key.
  void PassVersions(const Slice& key, SequenceNumber newest) {
    Source& source = *least_;
    const InternalKey beyond(key, newest, newest == 0 ? kTypeDeletion : kValueTypeForSeek);
    source.entries->Seek(beyond.Encode());
    Settle(source, source.entries->Valid());
    versions_ = 0;
    ChooseAfter(source);
  }

  // Updates `least_` after `source` has advanced.
  void ChooseAfter(const Source& source) {
    if (!source.is_valid) {
      sorted_.erase(sorted_.begin());
    } else {
      for (size_t next = 1; next < sorted_.size() && Precedes(sorted_[next], &source); next++) {
        std::swap(sorted_[next - 1], sorted_[next]);
      }
    }
    Choose();
  }

  // The order of internal keys, without the comparator's virtual call.
  static bool Precedes(const Source* a, const Source* b) {
    const int order = ExtractUserKey(a->key).compare(ExtractUserKey(b->key));
    return order != 0 ? order < 0 : ExtractInternalKeyFooter(a->key) > ExtractInternalKeyFooter(b->key);
  }

  // Compares the last byte first, because consecutive keys usually differ at the end.
  bool IsLast(const Slice& key) const {
    const size_t size = key.size();
    return has_last_ && size == last_.size() && (size == 0 || key[size - 1] == last_[size - 1]) && key == last_;
  }

  void Choose() { least_ = status_.ok() && !sorted_.empty() ? sorted_.front() : nullptr; }

  void Fail(const Status& status) {
    if (status_.ok() && !status.ok()) {
      status_ = status;
      least_ = nullptr;
    }
  }

  const State& state_;
  Status status_;
  // Must outlive the source iterators, which are allocated in the arena or pin data in `pins_`.
  Arena arena_;
  PinnedIteratorsManager pins_;
  ReadRangeDelAggregator removed_;
  std::vector<Source> sources_;
  // The sources that have entries left, by their current keys.
  std::vector<Source*> sorted_;
  // The first of `sorted_`, or null once the run has ended.
  Source* least_ = nullptr;
  // The last user key visited. Its older versions are skipped.
  Slice last_;
  bool has_last_ = false;
  std::string before_;
  bool hands_over_ = false;
  // Memtable versions stepped over since the last visible entry or seek.
  size_t versions_ = 0;
  std::unique_ptr<char[]> keys_;
  size_t key_room_ = kKeyBytes;
  size_t most_ = kFewEntries;
  Entry page_[kMostEntries];
};

}  // namespace

struct cairn_iterator {
  State state;
  // RocksDB's own iterator, created on first use.
  std::unique_ptr<Iterator> plain;
  // If not null, this holds the current position instead of `plain`.
  std::unique_ptr<Run> run;
  Entry entry;

  Iterator& Plain() {
    if (plain == nullptr) {
      plain.reset(state.db->NewIteratorImpl(state.options, state.family, state.version->Ref(), state.sequence,
                                            /*read_callback=*/nullptr));
    }
    run.reset();
    return *plain;
  }

  // Returns the current entry of `plain`. A blob value is left empty unless `reads_apart` is set.
  Page Show(bool reads_apart = true) {
    if (!plain->Valid() || (reads_apart && !plain->PrepareValue())) {
      return Page{nullptr, 0};
    }
    const Slice key = plain->key(), value = plain->value();
    entry = Entry{key.data(), key.size(), value.data(), value.size()};
    return Page{&entry, 1};
  }

  // Entries that precede an error are returned before the error is reported.
  Page NextOfRun(bool reads_apart = true) {
    Page page = run->Next();
    if (page.count == 0 && run->hands_over() && run->status().ok()) {
      const std::string key = run->last_key().ToString();
      Plain().Seek(key);
      return Show(reads_apart);
    }
    return page;
  }
};

extern "C" {

// Each handle of RocksDB's C API starts with a pointer to the C++ object that it wraps.
cairn_iterator* cairn_iterator_open(rocksdb_t* db, rocksdb_column_family_handle_t* family, const char* lower,
                                    size_t lower_len, const char* upper, size_t upper_len, bool fill_cache) {
  auto* iterator = new cairn_iterator;
  State& state = iterator->state;
  state.db = static_cast<DBImpl*>(*reinterpret_cast<DB**>(db));
  state.family = static_cast<ColumnFamilyHandleImpl*>(*reinterpret_cast<ColumnFamilyHandle**>(family));
  state.data = state.family->cfd();
  state.lower.assign(lower, lower_len);
  state.upper.assign(upper, upper_len);
  state.lower_bound = state.lower;
  state.upper_bound = state.upper;
  if (lower_len > 0) {
    state.options.iterate_lower_bound = &state.lower_bound;
  }
  if (upper_len > 0) {
    state.options.iterate_upper_bound = &state.upper_bound;
  }
  state.options.verify_checksums = true;
  state.options.fill_cache = fill_cache;
  // Blob values are loaded on demand by `Show`.
  state.options.allow_unprepared_value = true;
  state.options.io_activity = Env::IOActivity::kDBIterator;
  // Take the SuperVersion first. Otherwise a compaction between the two calls could drop versions
  // that are visible at the sequence number.
  state.version = state.data->GetReferencedSuperVersion(state.db);
  state.sequence = state.db->GetLatestSequenceNumber();
  return iterator;
}

// Returns the number of superseded versions that the iterator skipped in memtables.
size_t cairn_iterator_close(cairn_iterator* iterator) {
  const size_t superseded = iterator->state.superseded;
  DBImpl* db = iterator->state.db;
  SuperVersion* version = iterator->state.version;
  delete iterator;
  db->CleanupIteratorSuperVersion(version, /*background_purge=*/true);
  return superseded;
}

Page cairn_iterator_first(cairn_iterator* iterator) {
  iterator->run = std::make_unique<Run>(iterator->state);
  return iterator->NextOfRun();
}

Page cairn_iterator_last(cairn_iterator* iterator) {
  iterator->Plain().SeekToLast();
  return iterator->Show();
}

Page cairn_iterator_seek(cairn_iterator* iterator, const char* key, size_t key_len) {
  iterator->Plain().Seek(Slice(key, key_len));
  return iterator->Show();
}

Page cairn_iterator_seek_for_prev(cairn_iterator* iterator, const char* key, size_t key_len) {
  iterator->Plain().SeekForPrev(Slice(key, key_len));
  return iterator->Show();
}

// Returns the next page.
Page cairn_iterator_next(cairn_iterator* iterator, bool reads_apart) {
  if (iterator->run != nullptr) {
    return iterator->NextOfRun(reads_apart);
  }
  iterator->plain->Next();
  return iterator->Show(reads_apart);
}

// Returns the entry before `key`.
Page cairn_iterator_prev(cairn_iterator* iterator, const char* key, size_t key_len) {
  if (iterator->run != nullptr) {
    const std::string from(key, key_len);
    iterator->Plain().Seek(from);
    if (!iterator->plain->Valid()) {
      // The seek failed, and `plain` holds the error.
      return Page{nullptr, 0};
    }
  }
  iterator->plain->Prev();
  return iterator->Show();
}

// Returns the error that ended the iteration, or null if there is none. The caller must free it.
char* cairn_iterator_error(const cairn_iterator* iterator) {
  const Status status = iterator->run != nullptr ? iterator->run->status()
                        : iterator->plain != nullptr ? iterator->plain->status()
                                                     : Status::OK();
  return status.ok() ? nullptr : strdup(status.ToString().c_str());
}
}
