"""PostGraphile: derives a GraphQL schema, serves queries and mutations, and follows schema changes."""

import base64
import hmac
import json
import os
import pathlib
import subprocess
import time
import urllib.error
import urllib.request

from reference import compare, create_database, free_port, rows, url

REQUESTS = [
    """{ allCustomers(first: 3, offset: 1, orderBy: [BORN_DESC]) { totalCount pageInfo { hasNextPage endCursor }
        nodes { nodeId name email home { street zip } tags profile settings born spent customerByReferrerId { name }
            ordersByCustomerId(last: 2, condition: {status: PAID}) { totalCount edges { cursor node { id price total
                placed token delay { days minutes seconds } valid { start { value inclusive } end { value } } } } } } } }""",
    """{ allOrders(first: 2, after: "WyJwcmltYXJ5X2tleV9hc2MiLFszXV0=") { pageInfo { hasPreviousPage } nodes { id } } }""",
    """{ customerByEmail(email: "n2@EXAMPLE.com") { id } node(nodeId: "WyJjdXN0b21lcnMiLDld") { ... on Customer { name } } }""",
    """{ search(prefix: "Name", maxRows: 2) { totalCount edges { cursor node { name } } } counts { nodes { status n } } }""",
    """{ allLargeOrders(orderBy: ID_ASC) { nodes { id total } } allRevenues(orderBy: TOTAL_DESC) { nodes { total } }
        allVisits2024S(orderBy: DAY_ASC) { nodes { day source } } }""",
    """mutation { createCustomer(input: {customer: {name: " Ann ", tags: ["a b"], home: {street: "x,y"}, profile: {a: [1]},
        settings: {k: null}}}) { customer { id name home { street zip } settings profile } customerEdge { cursor } } }""",
    """mutation { updateOrderById(input: {id: "1", orderPatch: {price: "9.99", delay: {months: 1, seconds: 1.5},
        valid: {start: {value: "2024-05-01", inclusive: false}}}}) { order { total customerByCustomerId { spent } } }
        pay(input: {orderId: "3"}) { order { status } } deleteCustomerById(input: {id: 3}) { customer { name } } }""",
    """mutation { a: createOrder(input: {order: {customerId: 99}}) { order { id } }
        b: createOrder(input: {order: {customerId: 1}}) { order { status price } }
        c: createOrder(input: {order: {customerId: 1, price: "-1"}}) { order { id } } }""",
]


def token(**claims):
    """Returns a JSON Web Token (RFC 7519) that the server accepts."""
    encode = lambda data: base64.urlsafe_b64encode(data).rstrip(b"=")
    signed = b".".join(encode(json.dumps(part).encode()) for part in ({"alg": "HS256"}, claims | {"aud": "postgraphile"}))
    return (signed + b"." + encode(hmac.digest(b"secret", signed, "sha256"))).decode()


def workflow(port):
    def request(query, **headers):
        message = urllib.request.Request(
            f"http://127.0.0.1:{http_port}/graphql", json.dumps({"query": query}).encode(), {"Content-Type": "application/json"} | headers
        )
        return json.dumps(json.load(urllib.request.urlopen(message)), indent=1)

    def when_available(query):
        for _ in range(3000):
            assert server.poll() is None, "the server stopped"
            try:
                return request(query)
            except urllib.error.URLError:
                time.sleep(0.2)
        raise TimeoutError(query)

    connection, http_port = create_database(port, "graphql"), free_port()
    server = subprocess.Popen([
        f"{os.environ['NODE_PATH']}/.bin/postgraphile", "--connection", url(port, "graphql"), "--schema", "shop", "--watch",
        "--host", "127.0.0.1", "--port", str(http_port), "--dynamic-json", "--no-ignore-rbac", "--jwt-secret", "secret",
        "--extended-errors", "errcode,detail,constraint,table", "--export-schema-graphql", "schema.graphql", "--disable-query-log",
    ], stdout=subprocess.DEVNULL)
    try:
        yield when_available("{ allCustomers { totalCount } }")
        for query in REQUESTS:
            yield request(query)
        # The role sees only its own orders, and cannot write.
        authorization = "Bearer " + token(role="pg_monitor", id=2)
        yield request("{ allOrders { nodes { id customerId } } }", Authorization=authorization)
        yield request('mutation { pay(input: {orderId: "8"}) { order { id } } }', Authorization=authorization)
        yield pathlib.Path("schema.graphql").read_text()
        # An event trigger notifies the server.
        connection.execute("ALTER TABLE shop.customers ADD level int DEFAULT 3")
        yield when_available("{ customerById(id: 1) { level } }")
        connection.execute("COMMENT ON COLUMN shop.customers.level IS '@name rank'")
        yield when_available("{ customerById(id: 1) { rank } }")
    finally:
        server.kill()
        server.wait()
    yield rows(connection, "shop.customers")
    yield rows(connection, "shop.orders")


compare(workflow)
