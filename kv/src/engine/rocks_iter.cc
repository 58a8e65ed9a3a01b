// Iterators over a family of RocksDB that hand over many entries at once. rocks_iter.rs says what they promise.
//
// RocksDB's own iterator looks at each step for whatever may come next: another source, an older version, a merge, a blob.
// Here the sources are read directly. One of them is passed as far as none of the others has anything, which is mostly a
// whole table, and what is passed is handed over in pages. Entries are seen exactly as RocksDB's iterator sees them: as of one
// sequence number, the newest version of each key, unless it is a deletion. Where a span was removed, RocksDB's iterator,
// which passes it at once, goes on from there. So it does from a value that lies apart from its key (a blob), and for all that
// goes backwards or to a certain key. Both read the same state of the tables, whatever is compacted meanwhile.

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

// Entries of the first page, and of the largest; each has twice as many as the one before.
constexpr size_t kFewEntries = 16;
constexpr size_t kMostEntries = 256;
// Bytes of values, shown or not, at which a page ends: their blocks stay in memory until it is passed.
constexpr size_t kPageBytes = 256 << 10;
// Bytes of keys.
constexpr size_t kKeyBytes = 16 << 10;
// Entries, shown or not, whose blocks may have to stay in memory.
constexpr size_t kMostPassed = 4096;
// Versions of one key in a memtable that are passed one by one. A seek costs as much as some ten, and a row that many
// transactions change has thousands there.
constexpr size_t kMostVersions = 8;
constexpr size_t kVersionsOfSeek = 10;

// One state of a family.
struct State {
  DBImpl* db;
  ColumnFamilyHandleImpl* family;
  ColumnFamilyData* data;
  SuperVersion* version;
  SequenceNumber sequence;
  ReadOptions options;
  std::string lower, upper;
  Slice lower_bound, upper_bound;
  // Superseded versions that were passed in memtables.
  mutable size_t superseded = 0;

  const InternalKeyComparator& order() const { return data->internal_comparator(); }
  bool IsBeyond(const Slice& user_key) const {
    return options.iterate_upper_bound != nullptr && user_key.compare(upper_bound) >= 0;
  }
};

// A way through all sources from the lower bound on.
class Run {
 public:
  explicit Run(const State& state)
      : state_(state), removed_(&state.order(), state.sequence), keys_(new char[kKeyBytes]) {
    pins_.StartPinning();
    SuperVersion* version = state.version;
    std::vector<InternalIterator*> memtables;
    // What is written from now on is not to be seen.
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

  // RocksDB's iterator has to go on from the last key: a span that was removed begins there, or its value lies apart.
  bool hands_over() const { return hands_over_; }
  Slice last_key() const { return last_; }

  Page Next() {
    // What the page before has shown is of no use any more, but for its last key.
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
      if (type == kTypeBlobIndex ||
          (!removed_.IsEmpty() &&
           removed_.ShouldDelete(ParsedInternalKey(last_, sequence, type), RangeDelPositioningMode::kForwardTraversal))) {
        hands_over_ = true;
        least_ = nullptr;
        break;
      }
      if (type == kTypeValue) {
        const Slice value = least_->entries->value();
        page_[count++] = Entry{last_.data(), last_.size(), value.data(), value.size()};
        value_bytes += value.size();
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
  // A memtable, a table of level 0, or a level.
  struct Source {
    // None: it is at its end.
    InternalIterator* entries = nullptr;
    // The next one's.
    Slice key;
    bool is_valid = false;
    // None: a memtable.
    const LevelFilesBrief* tables = nullptr;
    size_t next_table = 0, end_table = 0;
    int level = 0;
  };

  // Frees blocks and tables that were passed.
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

  // Goes on with the next table that has something, from a key on.
  void OpenTable(Source& source, const InternalKey* first) {
    source.is_valid = false;
    while (status_.ok() && source.next_table < source.end_table) {
      const FdWithKeyRange& table = source.tables->files[source.next_table++];
      if (state_.IsBeyond(ExtractUserKey(table.smallest_key))) {
        source.next_table = source.end_table;
        return;
      }
      if (source.entries != nullptr) {
        // Values of the present page are in it.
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
      // Memtables know no bounds.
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

  // Passes an entry of the source that has the least.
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

  // Passes the versions of a key, in the memtable that has the least, that are newer than a sequence number.
  void PassVersions(const Slice& key, SequenceNumber newest) {
    Source& source = *least_;
    const InternalKey beyond(key, newest, newest == 0 ? kTypeDeletion : kValueTypeForSeek);
    source.entries->Seek(beyond.Encode());
    Settle(source, source.entries->Valid());
    versions_ = 0;
    ChooseAfter(source);
  }

  // After a source has moved on.
  void ChooseAfter(const Source& source) {
    // Whose version of a key is newer is for `Choose` to find out.
    if (!source.is_valid || (has_others_ && ExtractUserKey(source.key).compare(ExtractUserKey(others_)) >= 0)) {
      Choose();
    }
  }

  // Keys that follow one another mostly differ at their ends.
  bool IsLast(const Slice& key) const {
    const size_t size = key.size();
    return has_last_ && size == last_.size() && (size == 0 || key[size - 1] == last_[size - 1]) && key == last_;
  }

  // Finds the source that has the least entry, and the least of the others'.
  void Choose() {
    least_ = nullptr;
    has_others_ = false;
    if (!status_.ok()) {
      return;
    }
    for (Source& source : sources_) {
      if (!source.is_valid) {
        continue;
      }
      if (least_ == nullptr) {
        least_ = &source;
        continue;
      }
      Slice greater = source.key;
      if (state_.order().Compare(source.key, least_->key) < 0) {
        greater = least_->key;
        least_ = &source;
      }
      if (!has_others_ || state_.order().Compare(greater, others_) < 0) {
        others_ = greater;
        has_others_ = true;
      }
    }
  }

  void Fail(const Status& status) {
    if (status_.ok() && !status.ok()) {
      status_ = status;
      least_ = nullptr;
    }
  }

  const State& state_;
  Status status_;
  // Destroyed after the sources, which lie in it or tell it what to keep.
  Arena arena_;
  PinnedIteratorsManager pins_;
  ReadRangeDelAggregator removed_;
  std::vector<Source> sources_;
  Source* least_ = nullptr;
  // The least key of the other sources.
  Slice others_;
  bool has_others_ = false;
  // The key passed last: older versions of it follow.
  Slice last_;
  bool has_last_ = false;
  std::string before_;
  bool hands_over_ = false;
  // Passed one by one since an entry was shown.
  size_t versions_ = 0;
  std::unique_ptr<char[]> keys_;
  size_t key_room_ = kKeyBytes;
  size_t most_ = kFewEntries;
  Entry page_[kMostEntries];
};

}  // namespace

struct cairn_iterator {
  State state;
  // RocksDB's own, once it is needed.
  std::unique_ptr<Iterator> plain;
  // Where it is there, it has the position.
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

  // A value that lies apart is empty unless it `reads_apart`.
  Page Show(bool reads_apart = true) {
    if (!plain->Valid() || (reads_apart && !plain->PrepareValue())) {
      return Page{nullptr, 0};
    }
    const Slice key = plain->key(), value = plain->value();
    entry = Entry{key.data(), key.size(), value.data(), value.size()};
    return Page{&entry, 1};
  }

  // Entries before an error are shown before it.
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

// The handles of RocksDB's C interface begin with a pointer to what they stand for.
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
  // `Show` says which values that lie apart are read.
  state.options.allow_unprepared_value = true;
  state.options.io_activity = Env::IOActivity::kDBIterator;
  // In this order: what is compacted in between could lack what the sequence number is to see.
  state.version = state.data->GetReferencedSuperVersion(state.db);
  state.sequence = state.db->GetLatestSequenceNumber();
  return iterator;
}

// Returns how many superseded versions it has passed in memtables.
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

// The entries behind those of the page before.
Page cairn_iterator_next(cairn_iterator* iterator, bool reads_apart) {
  if (iterator->run != nullptr) {
    return iterator->NextOfRun(reads_apart);
  }
  iterator->plain->Next();
  return iterator->Show(reads_apart);
}

// The entry before the one with this key.
Page cairn_iterator_prev(cairn_iterator* iterator, const char* key, size_t key_len) {
  if (iterator->run != nullptr) {
    const std::string from(key, key_len);
    iterator->Plain().Seek(from);
    if (!iterator->plain->Valid()) {
      // It cannot be read any more.
      return Page{nullptr, 0};
    }
  }
  iterator->plain->Prev();
  return iterator->Show();
}

// What ended the iteration, to be freed; none: its end.
char* cairn_iterator_error(const cairn_iterator* iterator) {
  const Status status = iterator->run != nullptr ? iterator->run->status()
                        : iterator->plain != nullptr ? iterator->plain->status()
                                                     : Status::OK();
  return status.ok() ? nullptr : strdup(status.ToString().c_str());
}
}
