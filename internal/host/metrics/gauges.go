// SPDX-License-Identifier: Apache-2.0

package metrics

import (
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/alarm"
)

// A gauge is a family that shows a part of the State. It emits nothing where nothing is known.
type gauge struct {
	Family
	read func(*agent.State, emit)
}

// emit takes a value and those of the labels.
type emit func(value float64, labels ...string)

var gauges = []gauge{
	{Family{"omen_certificate_not_before_timestamp_seconds", Gauge, "Start of the validity of an installed certificate.", []string{"certificate"}},
		ofCertificates(func(c agent.Certificate) float64 { return seconds(c.NotBefore) })},
	{Family{"omen_certificate_not_after_timestamp_seconds", Gauge, "Expiry of an installed certificate.", []string{"certificate"}},
		ofCertificates(func(c agent.Certificate) float64 { return seconds(c.NotAfter) })},
	{Family{"omen_certificate_key_given_out", Gauge, "1 if the service can read the key of the certificate, 0 if the key is sealed.", []string{"certificate"}},
		ofCertificates(func(c agent.Certificate) float64 { return truth(!c.Key.NotGiven) })},
	{Family{"omen_ca_not_after_timestamp_seconds", Gauge, "Expiry of the CAs in a certificate's chain: 1 is the issuer of " +
		"the certificate, 2 the issuer of that CA, up to the root.", []string{"certificate", "ca"}}, authorities},
	{Family{"omen_certificate_served", Gauge, "1 if the service presents the installed certificate. Only for certificates of services that listen.", []string{"certificate"}}, served},
	{Family{"omen_set_unproven", Gauge, "1 if an installation was interrupted.", nil},
		func(s *agent.State, e emit) { e(truth(s.Unproven)) }},
	{Family{"omen_alarm_level", Gauge, "Highest alarm of each kind: 0 none, 1 info, 2 warning, 3 critical.", []string{"kind"}}, alarmLevels},
	{Family{"omen_last_attempt_timestamp_seconds", Gauge, "Time of the last renewal, successful or not.", nil},
		func(s *agent.State, e emit) { e.time(s.LastAttempt) }},
	{Family{"omen_last_success_timestamp_seconds", Gauge, "Time of the last successful renewal.", nil},
		func(s *agent.State, e emit) { e.time(s.LastSuccess) }},
	{Family{"omen_next_renewal_timestamp_seconds", Gauge, "Time of the next renewal. In the past: due now.", nil},
		func(s *agent.State, e emit) { e(max(0, seconds(s.Due()))) }},
	{Family{"omen_held_until_timestamp_seconds", Gauge, "Time until which renewals are held back because a new certificate " +
		"was not served. 0: not held back.", nil},
		func(s *agent.State, e emit) { e(max(0, seconds(s.HeldUntil))) }},
	{Family{"omen_observed_timestamp_seconds", Gauge, "Time at which the agent last checked this host, every ten minutes while it runs.", nil},
		func(s *agent.State, e emit) { e.time(s.Time) }},
	{Family{"omen_clock_offset_seconds", Gauge, "Difference between OpenBao's clock and this host's, as of the last answer.", nil}, clockOffset},
	{Family{"omen_tpm_lockout_failures", Gauge, "Failed authorisations counted by the TPM, for all programs.", nil},
		ofTPM(func(s *agent.State, e emit) { e(float64(s.TPM.FailedTries)) })},
	{Family{"omen_tpm_lockout_failures_max", Gauge, "Number of failed authorisations at which the TPM locks out.", nil},
		ofTPM(func(s *agent.State, e emit) { e(float64(s.TPM.MaxTries)) })},
	{Family{"omen_tpm_locked_out", Gauge, "1 if the TPM is in lockout.", nil},
		ofTPM(func(s *agent.State, e emit) { e(truth(s.TPM.LockedOut)) })},
}

// collect shows the last State, so that all gauges of one answer are of the same time.
func (m *Metrics) collect(out chan<- prometheus.Metric) {
	state := m.state.Load()
	if state == nil {
		return
	}
	for _, g := range gauges {
		g.read(state, func(value float64, labels ...string) {
			out <- prometheus.MustNewConstMetric(prometheus.NewDesc(g.Name, g.Help, g.Labels, nil), prometheus.GaugeValue, value, labels...)
		})
	}
}

func (e emit) time(t time.Time) {
	if !t.IsZero() {
		e(seconds(t))
	}
}

// seconds since the epoch, as Prometheus counts time.
func seconds(t time.Time) float64 { return float64(t.UnixMilli()) / 1000 }

func truth(is bool) float64 {
	if is {
		return 1
	}
	return 0
}

func ofTPM(read func(*agent.State, emit)) func(*agent.State, emit) {
	return func(s *agent.State, e emit) {
		if s.TPM != nil {
			read(s, e)
		}
	}
}

func ofCertificates(read func(agent.Certificate) float64) func(*agent.State, emit) {
	return func(s *agent.State, e emit) {
		for _, c := range s.Certificates {
			if c.Serial != "" {
				e(read(c), c.Name)
			}
		}
	}
}

func authorities(s *agent.State, e emit) {
	for certificate, chain := range s.Authorities {
		for place, ca := range chain {
			e(seconds(ca.NotAfter), certificate, strconv.Itoa(place+1))
		}
	}
}

func served(s *agent.State, e emit) {
	for certificate, is := range s.Served {
		e(truth(is), certificate)
	}
}

func alarmLevels(s *agent.State, e emit) {
	levels := map[agent.AlarmKind]alarm.Level{}
	for _, one := range s.Alarms {
		levels[one.Kind] = max(levels[one.Kind], one.Level)
	}
	for _, kind := range agent.AlarmKinds() {
		e(float64(levels[kind]), string(kind))
	}
}

func clockOffset(s *agent.State, e emit) {
	if s.Clock != nil {
		e(s.Clock.Offset.Seconds())
	}
}
