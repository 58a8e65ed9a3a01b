# Gives each pod a stable name for the other nodes.
apiVersion: v1
kind: Service
metadata:
  name: cairn-nodes
spec:
  clusterIP: None
  # A pod becomes ready only after it has reached the others by these names.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: cairn
  ports:
    - {name: rpc, port: 26433}
    - {name: http, port: 26434}
---
# Sends SQL clients to the nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: cairn
spec:
  selector:
    app.kubernetes.io/name: cairn
  ports:
    - {name: sql, port: 26432}
