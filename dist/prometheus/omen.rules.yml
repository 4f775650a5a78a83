# SPDX-License-Identifier: Apache-2.0
#
# Alerts for hosts that run omen-agent with textfile or listen set in [metrics]. Each alert links to
# its runbook in docs/operate.md.
groups:
  - name: omen
    rules:
      - alert: OmenCertificateNearItsEnd
        expr: |
          (omen_certificate_not_after_timestamp_seconds - time())
            / (omen_certificate_not_after_timestamp_seconds - omen_certificate_not_before_timestamp_seconds) < 0.2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.certificate }} on {{ $labels.instance }} has {{ $value | humanizePercentage }} of its life left: renewals fail"
          runbook: docs/operate.md#prometheus
      - alert: OmenCertificateAtItsEnd
        expr: |
          (omen_certificate_not_after_timestamp_seconds - time())
            / (omen_certificate_not_after_timestamp_seconds - omen_certificate_not_before_timestamp_seconds) < 0.1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.certificate }} on {{ $labels.instance }} has {{ $value | humanizePercentage }} of its life left, or has expired"
          runbook: docs/operate.md#prometheus
      - alert: OmenCANearItsEnd
        expr: omen_alarm_level{kind="ca"} >= 2
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "a CA behind certificates on {{ $labels.instance }} is near its end: replace it"
          runbook: docs/operate.md#prometheus
      - alert: OmenNotServed
        expr: omen_certificate_served == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.certificate }} on {{ $labels.instance }}: what is served is not what is installed"
          runbook: docs/operate.md#prometheus
      # The last condition catches a rejection that happened before the first scrape, and so shows
      # no counter increase. It excludes hosts whose renewals are paused, because those have the
      # same alarm level.
      - alert: OmenRefused
        expr: |
          increase(omen_attestation_refused_total[2h]) > 0
            or increase(omen_renewals_total{result="refused"}[2h]) > 0
            or ignoring (rule, step, result, kind)
              (omen_alarm_level{kind="renewal"} >= 2 unless ignoring (kind) omen_held_until_timestamp_seconds > 0)
        labels: {severity: warning}
        annotations:
          summary: "OpenBao refuses {{ $labels.instance }}{{ with $labels.rule }}: {{ . }}{{ end }}{{ with $labels.step }} at step {{ . }}{{ end }}"
          runbook: docs/operate.md#prometheus
      - alert: OmenHeldBack
        expr: omen_held_until_timestamp_seconds > time()
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} renews nothing for a while: a new set was not served and was taken back"
          runbook: docs/operate.md#prometheus
      - alert: OmenRenewalsFail
        expr: |
          omen_last_attempt_timestamp_seconds > omen_last_success_timestamp_seconds
            or omen_last_attempt_timestamp_seconds unless omen_last_success_timestamp_seconds
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: "renewals on {{ $labels.instance }} have failed for two hours"
          runbook: docs/operate.md#prometheus
      - alert: OmenKeyNotGivenOut
        expr: omen_certificate_key_given_out == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "the key of {{ $labels.certificate }} on {{ $labels.instance }} is sealed still: its service cannot start again"
          runbook: docs/operate.md#prometheus
      - alert: OmenSetUnproven
        expr: omen_set_unproven == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "an installation on {{ $labels.instance }} ended in the middle and was not made good"
          runbook: docs/operate.md#prometheus
      - alert: OmenClock
        expr: abs(omen_clock_offset_seconds) > 30
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "the clocks of {{ $labels.instance }} and OpenBao are {{ $value | humanizeDuration }} apart"
          runbook: docs/operate.md#prometheus
      - alert: OmenTPMLockout
        expr: omen_tpm_locked_out == 1 or (omen_tpm_lockout_failures >= 0.8 * omen_tpm_lockout_failures_max and omen_tpm_lockout_failures_max > 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "somebody fails to authorise at the TPM of {{ $labels.instance }}"
          runbook: docs/operate.md#prometheus
      - alert: OmenAlarm
        expr: omen_alarm_level{kind=~"secret|quarantine|verifier|duplicate-agent"} >= 2
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has an alarm of the kind {{ $labels.kind }}"
          runbook: docs/operate.md#prometheus
      - alert: OmenAgentNotSeen
        expr: time() - omen_observed_timestamp_seconds > 1800
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "omen-agent on {{ $labels.instance }} has said nothing for {{ $value | humanizeDuration }}: it does not run, or cannot write its text file"
          runbook: docs/operate.md#prometheus
