SELECT shard_id, start_key, end_key FROM cairn_internal.ranges
