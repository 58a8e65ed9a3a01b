apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: cairn
spec:
  # A shard has three voters however large the cluster is.
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: cairn
