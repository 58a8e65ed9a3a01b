"""n8n: migrates its database, imports a workflow, and runs it with a node that writes a table."""

import json
import os
import pathlib
import subprocess
import sys
import tempfile

from reference import create_database, rows

PORT = sys.argv[1]
QUERY = "INSERT INTO greetings SELECT g, 'hello ' || g FROM generate_series(1, 2) g RETURNING *"
LOGIN = {"host": "127.0.0.1", "port": int(PORT), "database": "n8n", "user": "postgres", "ssl": "disable"}
NODES = [
    {"name": "start", "type": "n8n-nodes-base.manualTrigger", "typeVersion": 1, "parameters": {}},
    {
        "name": "write",
        "type": "n8n-nodes-base.postgres",
        "typeVersion": 2.5,
        "parameters": {"operation": "executeQuery", "query": QUERY, "options": {}},
        "credentials": {"postgres": {"id": "login", "name": "login"}},
    },
]
IMPORTS = {
    "credentials": {"id": "login", "name": "login", "type": "postgres", "data": LOGIN},
    "workflow": {
        "id": "greet",
        "name": "greet",
        "active": False,
        "nodes": [node | {"id": node["name"], "position": [0, 0]} for node in NODES],
        "connections": {"start": {"main": [[{"node": "write", "type": "main", "index": 0}]]}},
    },
}

connection = create_database(PORT, "n8n", "CREATE TABLE greetings (id int PRIMARY KEY, words text)")
with tempfile.TemporaryDirectory() as home:
    environment = os.environ | {
        "N8N_USER_FOLDER": home,
        "N8N_DIAGNOSTICS_ENABLED": "false",
        "DB_TYPE": "postgresdb",
        "DB_POSTGRESDB_HOST": "127.0.0.1",
        "DB_POSTGRESDB_PORT": PORT,
    }
    n8n = f"{os.environ['NODE_PATH']}/.bin/n8n"
    for kind, value in IMPORTS.items():
        pathlib.Path(home, kind).write_text(json.dumps([value]))
        subprocess.run([n8n, f"import:{kind}", f"--input={home}/{kind}"], env=environment, check=True)
    subprocess.run([n8n, "execute", "--id=greet"], env=environment, check=True)
assert rows(connection, "greetings") == '(1,"hello 1")\n(2,"hello 2")'
EXECUTIONS = """(SELECT "workflowId", status, data LIKE '%hello 2%' FROM execution_entity JOIN execution_data ON id = "executionId")"""
assert rows(connection, EXECUTIONS) == "(greet,success,t)", rows(connection, EXECUTIONS)
