// SPDX-License-Identifier: Apache-2.0

package metrics

import "github.com/prometheus/client_golang/prometheus"

// Type is a Prometheus metric type.
type Type string

// The metric types that the agent uses.
const (
	Counter Type = "counter"
	Gauge   Type = "gauge"
)

// A Family describes a metric, which consists of all time series with the same name.
type Family struct {
	Name   string
	Type   Type
	Help   string
	Labels []string
}

// Metrics that renewals update, and the build information.
var (
	renewalsFamily  = Family{"omen_renewals_total", Counter, "Number of renewal attempts, by result and by the step at which they ended.", []string{"step", "result"}}
	refusalsFamily  = Family{"omen_attestation_refused_total", Counter, "Number of renewals that the auth method refused, by rejection rule.", []string{"rule"}}
	commandsFamily  = Family{"omen_tpm_commands_total", Counter, "Number of TPM commands that renewals sent.", []string{"command"}}
	durationFamily  = Family{"omen_renewal_duration_seconds", Gauge, "Duration of each step of the last renewal.", []string{"step"}}
	buildInfoFamily = Family{"omen_build_info", Gauge, "Always 1. The labels give the version of omen-agent and of Go.", []string{"version", "goversion"}}
)

var attestedFamily = Family{"omen_keylime_attested", Gauge, "1 if Keylime attests a host as intended, or 0 if not. The label state says why. " +
	"Only the tenant's host has it, and only while its polls succeed.", []string{"host", "state"}}

// Families returns the descriptions of all metrics. Tests use it to check the documentation and the
// alerting rules.
func Families() []Family {
	families := []Family{renewalsFamily, refusalsFamily, commandsFamily, durationFamily, buildInfoFamily, attestedFamily}
	for _, g := range gauges {
		families = append(families, g.Family)
	}
	return families
}

func newCounterVec(f Family) *prometheus.CounterVec {
	return prometheus.NewCounterVec(prometheus.CounterOpts{Name: f.Name, Help: f.Help}, f.Labels)
}
