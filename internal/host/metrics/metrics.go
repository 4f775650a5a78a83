// SPDX-License-Identifier: Apache-2.0

package metrics

import (
	"bytes"
	"cmp"
	"fmt"
	"log/slog"
	"runtime"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/expfmt"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/keylimestate"
)

// Metrics holds the metrics of one agent process. Counters start at zero in each process, as
// Prometheus expects.
type Metrics struct {
	registry *prometheus.Registry
	log      *slog.Logger
	textfile string // output path; "" if disabled
	writeErr error  // result of the last write of textfile

	renewals *prometheus.CounterVec
	refusals *prometheus.CounterVec
	commands *prometheus.CounterVec
	duration *prometheus.GaugeVec

	state atomic.Pointer[agent.State] // state from the latest reconcile pass; nil before the first pass
}

// New returns the metrics for an agent. If textfile is not empty, every update rewrites that file.
func New(version, textfile string, log *slog.Logger) *Metrics {
	m := &Metrics{
		registry: prometheus.NewRegistry(), log: log, textfile: textfile,
		renewals: newCounterVec(renewalsFamily), refusals: newCounterVec(refusalsFamily), commands: newCounterVec(commandsFamily),
		duration: prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: durationFamily.Name, Help: durationFamily.Help}, durationFamily.Labels),
	}
	buildInfo := prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: buildInfoFamily.Name, Help: buildInfoFamily.Help}, buildInfoFamily.Labels)
	buildInfo.WithLabelValues(version, runtime.Version()).Set(1)
	m.registry.MustRegister(m.renewals, m.refusals, m.commands, m.duration, buildInfo, prometheus.CollectorFunc(m.collect))
	m.initCounters()
	return m
}

// AddKeylimeStates adds the metric for the hosts that this host polls. states returns each host's state,
// keyed by its name.
func (m *Metrics) AddKeylimeStates(states func() map[string]string) {
	description := prometheus.NewDesc(attestedFamily.Name, attestedFamily.Help, attestedFamily.Labels, nil)
	m.registry.MustRegister(prometheus.CollectorFunc(func(out chan<- prometheus.Metric) {
		for host, state := range states() {
			out <- prometheus.MustNewConstMetric(description, prometheus.GaugeValue, boolToFloat(state == string(keylimestate.Attested)), host, state)
		}
	}))
}

// initCounters creates the series that alerting rules depend on, with the value zero. Prometheus
// can detect the first increase of a counter only if the series existed before.
func (m *Metrics) initCounters() {
	m.renewals.WithLabelValues(string(agent.StepProbe), string(agent.RenewalSucceeded))
	for _, step := range agent.Steps() {
		m.renewals.WithLabelValues(string(step), string(agent.RenewalFailed))
	}
	for _, step := range []agent.Step{agent.StepChallenge, agent.StepLogin, agent.StepSign} {
		m.renewals.WithLabelValues(string(step), string(agent.RenewalRefused))
	}
	for _, step := range []agent.Step{agent.StepReload, agent.StepProbe} {
		m.renewals.WithLabelValues(string(step), string(agent.RenewalRolledBack))
	}
	for _, rule := range attest.Rules() {
		m.refusals.WithLabelValues(string(rule))
	}
}

// ObserveAttempt implements [agent.Observer]. It updates the counters and step durations after a
// renewal attempt.
func (m *Metrics) ObserveAttempt(a agent.Attempt) {
	// a.Step is empty if the renewal failed before its first step, because a configured file could
	// not be read.
	step := cmp.Or(string(a.Step), "none")
	m.renewals.WithLabelValues(step, string(a.Result)).Inc()
	if a.Rule != "" {
		m.refusals.WithLabelValues(ruleLabel(a.Rule)).Inc()
	}
	for command, count := range a.Commands {
		m.commands.WithLabelValues(command).Add(float64(count))
	}
	for step, elapsed := range a.Durations {
		m.duration.WithLabelValues(string(step)).Set(elapsed.Seconds())
	}
	m.writeTextfile()
}

// ruleLabel returns the label value for a rule. It maps all unknown rules to "other", so that a
// server cannot create arbitrary series.
func ruleLabel(rule attest.Rule) string {
	if rule.Known() {
		return string(rule)
	}
	return "other"
}

// ObserveState implements [agent.Observer]. It stores the state from which the gauges are computed.
func (m *Metrics) ObserveState(s agent.State) {
	m.state.Store(&s)
	m.writeTextfile()
}

// Text returns all metrics in the Prometheus text format.
func (m *Metrics) Text() ([]byte, error) {
	families, err := m.registry.Gather()
	if err != nil {
		return nil, fmt.Errorf("gather metrics: %w", err)
	}
	var out bytes.Buffer
	for _, family := range families { // expfmt.NewEncoder would link in the encoders of all formats
		if _, err := expfmt.MetricFamilyToText(&out, family); err != nil {
			return nil, fmt.Errorf("encode metrics: %w", err)
		}
	}
	return out.Bytes(), nil
}

// textFormat is the Prometheus text format, which node_exporter's textfile collector also reads.
var textFormat = expfmt.NewFormat(expfmt.TypeTextPlain)
