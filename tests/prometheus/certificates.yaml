# As alerts.yaml, over hours: so it looks more seldom.
rule_files: [cluster.yaml, federation.yaml]
evaluation_interval: 5m
tests:
  - name: a certificate that is renewed, and one that is not
    interval: 1m
    input_series:
      - {series: 'sealane_agent_cluster{job="agents",instance="a",cluster="east"}', values: 1x700}
      - {series: 'sealane_agent_cluster{job="agents",instance="b",cluster="west"}', values: 1x700}
      # Of twelve hours each. The first one is renewed after six.
      - {series: 'sealane_agent_certificate_not_after_seconds{job="agents",instance="a"}', values: 43200x359 64800x340}
      - {series: 'sealane_agent_certificate_not_after_seconds{job="agents",instance="b"}', values: 43200x700}
    alert_rule_test:
      - {eval_time: 9h, alertname: SealaneAgentCertificateExpiring}
      - eval_time: 11h
        alertname: SealaneAgentCertificateExpiring
        exp_alerts:
          - exp_labels: {severity: warning, code: certificate-expiring, cluster: west}
            exp_annotations:
              summary: The certificate of an agent of west was not renewed, and ends in 1h 0m 0s
              description: >-
                An agent renews its certificate at half of its life, if it reaches a federation server. Its log says why it cannot.
              runbook_url: docs/troubleshoot/problems.md#certificate-expiring
