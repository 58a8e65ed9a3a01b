"""langchain-postgres: both vector stores, with metadata filters and indexes."""

import sys

from langchain_core.embeddings import DeterministicFakeEmbedding
from langchain_postgres import Column, PGEngine, PGVector, PGVectorStore
from langchain_postgres.v2.indexes import HNSWIndex, IVFFlatIndex

URL = f"postgresql+psycopg://postgres@127.0.0.1:{sys.argv[1]}/postgres"
EMBEDDING = DeterministicFakeEmbedding(size=16)


def check(store):
    ids = store.add_texts([f"text {n}" for n in range(100)], [{"n": n} for n in range(100)])
    document, distance = store.similarity_search_with_score("text 7", k=3)[0]
    assert document.page_content == "text 7" and distance < 1e-6
    found = store.similarity_search("text 7", k=5, filter={"n": {"$gte": 95}})
    assert sorted(document.metadata["n"] for document in found) == [95, 96, 97, 98, 99]
    assert len(store.max_marginal_relevance_search("text 7", k=4)) == 4
    store.add_texts(["changed"], [{"n": 8}], ids=[ids[8]])
    assert store.similarity_search("changed", k=1)[0].metadata["n"] == 8
    store.delete([ids[7]])
    assert store.similarity_search("text 7", k=1)[0].page_content != "text 7"


store = PGVector(EMBEDDING, connection=URL, collection_name="texts")
check(store)
store.delete_collection()

engine = PGEngine.from_connection_string(URL)
for index in (HNSWIndex(), IVFFlatIndex()):
    engine.init_vectorstore_table("texts", 16, metadata_columns=[Column("n", "integer")], overwrite_existing=True)
    store = PGVectorStore.create_sync(engine, EMBEDDING, "texts", metadata_columns=["n"])
    store.apply_vector_index(index)
    assert store.is_valid_index()
    check(store)
    store.reindex()
    store.drop_vector_index()
