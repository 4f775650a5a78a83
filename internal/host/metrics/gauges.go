// SPDX-License-Identifier: Apache-2.0

package metrics

import (
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/alarm"
)

// A gauge is a metric that is computed from the agent's state. Its read function emits no sample
// for a value that is unknown.
type gauge struct {
	Family
	read func(*agent.State, emitFunc)
}

// An emitFunc records one sample with the given label values.
type emitFunc func(value float64, labels ...string)

var gauges = []gauge{
	{Family{"omen_certificate_not_before_timestamp_seconds", Gauge, "Time from which an installed certificate is valid.", []string{"certificate"}},
		perCertificate(func(c agent.Certificate) float64 { return unixSeconds(c.NotBefore) })},
	{Family{"omen_certificate_not_after_timestamp_seconds", Gauge, "Time at which an installed certificate expires.", []string{"certificate"}},
		perCertificate(func(c agent.Certificate) float64 { return unixSeconds(c.NotAfter) })},
	{Family{"omen_certificate_key_given_out", Gauge, "1 if the service can read the certificate's key, or 0 if the key has not been unsealed.", []string{"certificate"}},
		perCertificate(func(c agent.Certificate) float64 { return boolToFloat(!c.Key.NotUnsealed) })},
	{Family{"omen_ca_not_after_timestamp_seconds", Gauge, "Time at which each CA in a certificate's chain expires. The label ca is 1 for the issuer of " +
		"the certificate, 2 for the issuer of that CA, and so on up to the root.", []string{"certificate", "ca"}}, emitCAExpiry},
	{Family{"omen_certificate_served", Gauge, "1 if the service presents the installed certificate, or 0 if not. Exists only for services that listen on a port.", []string{"certificate"}}, emitServed},
	{Family{"omen_set_unproven", Gauge, "1 if an installation was interrupted before it was verified.", nil},
		func(s *agent.State, emit emitFunc) { emit(boolToFloat(s.Interrupted)) }},
	{Family{"omen_alarm_level", Gauge, "Level of the most urgent alarm of each kind: 0 none, 1 info, 2 warning, 3 critical.", []string{"kind"}}, emitAlarmLevels},
	{Family{"omen_restricted", Gauge, "1 if OpenBao restricts this host because Keylime does not attest it. Exists only then. The label cause is " +
		"the host's Keylime state, violation, no-programs or old-settings.", []string{"cause"}}, emitRestriction},
	{Family{"omen_last_attempt_timestamp_seconds", Gauge, "Time of the last renewal attempt, successful or not.", nil},
		func(s *agent.State, emit emitFunc) { emit.timestamp(s.LastAttempt) }},
	{Family{"omen_last_success_timestamp_seconds", Gauge, "Time of the last successful renewal.", nil},
		func(s *agent.State, emit emitFunc) { emit.timestamp(s.LastSuccess) }},
	{Family{"omen_next_renewal_timestamp_seconds", Gauge, "Time of the next renewal. A time in the past means that a renewal is due.", nil},
		func(s *agent.State, emit emitFunc) { emit(max(0, unixSeconds(s.Due()))) }},
	{Family{"omen_held_until_timestamp_seconds", Gauge, "Time until which renewals are paused because a new certificate " +
		"was rolled back, or 0 if they are not paused.", nil},
		func(s *agent.State, emit emitFunc) { emit(max(0, unixSeconds(s.CooldownUntil))) }},
	{Family{"omen_observed_timestamp_seconds", Gauge, "Time at which omen-agent last checked this host. It checks every ten minutes.", nil},
		func(s *agent.State, emit emitFunc) { emit.timestamp(s.Time) }},
	{Family{"omen_clock_offset_seconds", Gauge, "OpenBao's clock minus this host's clock, as of the last response.", nil}, emitClockOffset},
	{Family{"omen_tpm_lockout_failures", Gauge, "Number of failed authorizations that the TPM has counted, for all programs.", nil},
		ifTPMKnown(func(s *agent.State, emit emitFunc) { emit(float64(s.TPM.FailedTries)) })},
	{Family{"omen_tpm_lockout_failures_max", Gauge, "Number of failed authorizations at which the TPM locks out.", nil},
		ifTPMKnown(func(s *agent.State, emit emitFunc) { emit(float64(s.TPM.MaxTries)) })},
	{Family{"omen_tpm_locked_out", Gauge, "1 if the TPM is in lockout.", nil},
		ifTPMKnown(func(s *agent.State, emit emitFunc) { emit(boolToFloat(s.TPM.LockedOut)) })},
}

// collect emits all gauges from the most recent state, so that the values in one scrape are
// consistent with each other.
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

func (emit emitFunc) timestamp(t time.Time) {
	if !t.IsZero() {
		emit(unixSeconds(t))
	}
}

// unixSeconds converts t to seconds since the Unix epoch, which is Prometheus' format for
// timestamps.
func unixSeconds(t time.Time) float64 { return float64(t.UnixMilli()) / 1000 }

func boolToFloat(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

func ifTPMKnown(read func(*agent.State, emitFunc)) func(*agent.State, emitFunc) {
	return func(s *agent.State, emit emitFunc) {
		if s.TPM != nil {
			read(s, emit)
		}
	}
}

func perCertificate(read func(agent.Certificate) float64) func(*agent.State, emitFunc) {
	return func(s *agent.State, emit emitFunc) {
		for _, c := range s.Certificates {
			if c.Serial != "" {
				emit(read(c), c.Name)
			}
		}
	}
}

func emitCAExpiry(s *agent.State, emit emitFunc) {
	for certificate, chain := range s.Authorities {
		for i, ca := range chain {
			emit(unixSeconds(ca.NotAfter), certificate, strconv.Itoa(i+1))
		}
	}
}

func emitServed(s *agent.State, emit emitFunc) {
	for certificate, isServed := range s.Served {
		emit(boolToFloat(isServed), certificate)
	}
}

func emitRestriction(s *agent.State, emit emitFunc) {
	if s.Restriction != "" {
		emit(1, s.Restriction)
	}
}

func emitAlarmLevels(s *agent.State, emit emitFunc) {
	levels := map[agent.AlarmKind]alarm.Level{}
	for _, a := range s.Alarms {
		levels[a.Kind] = max(levels[a.Kind], a.Level)
	}
	for _, kind := range agent.AlarmKinds() {
		emit(float64(levels[kind]), string(kind))
	}
}

func emitClockOffset(s *agent.State, emit emitFunc) {
	if s.Clock != nil {
		emit(s.Clock.Offset.Seconds())
	}
}
