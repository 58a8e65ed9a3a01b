# A three-node cluster with TLS. It needs the secret cairn-certs; see docs/operations/install.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - disruption-budget.yaml
  - services.yaml
  - statefulset.yaml
images:
  - name: cairn
    newTag: 0.2.0
