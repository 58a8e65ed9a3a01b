"""llama-index: an HNSW index on vector and halfvec, metadata filters, and hybrid search."""

import asyncio
import math
import sys

from llama_index.core.schema import TextNode
from llama_index.core.vector_stores import MetadataFilter, MetadataFilters, VectorStoreQuery
from llama_index.vector_stores.postgres import PGVectorStore


def embedding(n):
    return [math.cos(n / 100), math.sin(n / 100), 0]


def query(**options):
    return VectorStoreQuery(query_embedding=embedding(7.3), similarity_top_k=3, **options)


for kind in ("vector", "halfvec"):
    store = PGVectorStore.from_params(
        host="127.0.0.1",
        port=sys.argv[1],
        database="postgres",
        user="postgres",
        table_name=kind,
        embed_dim=3,
        hybrid_search=True,
        use_halfvec=kind == "halfvec",
        hnsw_kwargs={"hnsw_m": 16, "hnsw_ef_construction": 64, "hnsw_ef_search": 40},
    )
    # By default, the store only logs a failure to create its table or index.
    store.initialization_fail_on_error = True
    store.add([TextNode(id_=str(n), text=f"word{n}", metadata={"n": n}, embedding=embedding(n)) for n in range(300)])
    assert store.query(query()).ids == ["7", "8", "6"]
    far = MetadataFilters(filters=[MetadataFilter(key="n", value=250, operator=">")])
    assert store.query(query(filters=far)).ids == ["251", "252", "253"]
    assert set(store.query(query(mode="hybrid", query_str="word99")).ids) == {"6", "7", "8", "99"}
    store.delete_nodes(["7"])
    assert asyncio.run(store.aquery(query())).ids == ["8", "6", "9"]
