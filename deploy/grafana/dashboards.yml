apiVersion: 1
providers:
  - { name: qute, type: file, options: { path: /etc/grafana/dashboards } }
