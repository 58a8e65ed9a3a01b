// An option that RocksDB's C API lacks.

#include "rocksdb/advanced_compression.h"
#include "rocksdb/c.h"
#include "rocksdb/options.h"

// Makes a file's writer try only a tenth of its blocks while most attempts save too little. The
// format of the file is unchanged. The handle starts with the C++ object.
extern "C" void cairn_skip_futile_compression(rocksdb_options_t* options) {
  reinterpret_cast<rocksdb::Options*>(options)->compression_manager = rocksdb::CreateAutoSkipCompressionManager();
}
