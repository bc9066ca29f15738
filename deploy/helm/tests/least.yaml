# Turns off what is on by default.
zones: { spread: "" }
nsqd:
  replicaCount: 1
  service: { type: headless }
  persistence: { enabled: false }
  podDisruptionBudget: { enabled: false }
gateway: { enabled: false }
nsqadmin: { enabled: false }
