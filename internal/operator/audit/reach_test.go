// SPDX-License-Identifier: Apache-2.0

package audit

import (
	"fmt"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/must"
)

// newHostIndex returns an index with two routes for each of the hosts h0, h1 and so on, and one to all hosts.
func newHostIndex(hosts int) *routeIndex {
	var routes []route
	for _, pattern := range []string{"pki/sign/%s.web", "auth/tpm/host/%s"} {
		for n := range hosts {
			name := fmt.Sprint("h", n)
			routes = append(routes, route{fmt.Sprintf(pattern, name), []string{name}})
		}
	}
	return newRouteIndex(append(routes, route{"pki/sign-verbatim", []string{allHostsLabel}}), []string{"pki/roles/"})
}

// hostRules returns the rule by which a host signs its own name, and further rules in the form PATH=CAPABILITY.
// HOST in a path stands for the host's name.
func hostRules(t *testing.T, host, further string) openbao.Rules {
	t.Helper()
	var text strings.Builder
	for rule := range strings.FieldsSeq(strings.ReplaceAll("pki/sign/HOST.web=update "+further, "HOST", host)) {
		path, capability, _ := strings.Cut(rule, "=")
		fmt.Fprintf(&text, "path %q { capabilities = [%q] }\n", path, capability)
	}
	return must.Get(openbao.ParseRules(text.String()))(t)
}

// The rows share one index, so that a result that is wrongly reused fails a later row.
func TestReachDependsOnHostAndAllItsRules(t *testing.T) {
	index := newHostIndex(6)
	for _, tc := range []struct{ host, rules, want string }{
		{"h0", "transit/encrypt/*=update", ""},
		{"h0", "pki/sign/HOST.*=update", ""},
		{"h0", "pki/sign/*=update", "h1, h2, h3 and 2 other hosts through pki/sign/h1.web"},
		{"h1", "pki/sign/*=update", "h0, h2, h3 and 2 other hosts through pki/sign/h0.web"},
		{"h5", "pki/sign/*=update", "h0, h1, h2 and 2 other hosts through pki/sign/h0.web"},
		{"", "pki/sign/*=update", "h0, h1, h2 and 3 other hosts through pki/sign/h0.web"},
		{"h0", "pki/sign/*=read", ""},
		{"h0", "pki/sign/*=update pki/sign/*=deny", ""},
		{"h0", "pki/sign/*=update pki/sign/h*=read", ""},
		{"h0", "pki/sign/*=update pki/sign/h1.web=deny", "h2, h3, h4, h5 through pki/sign/h2.web"},
		{"h0", "pki/sign/*=update pki/sign/HOST.web=deny", "h1, h2, h3 and 2 other hosts through pki/sign/h1.web"},
		{"h0", "pki/sign/*=update auth/tpm/host/+=update", "h1, h2, h3 and 2 other hosts through pki/sign/h1.web"},
		{"h0", "+/sign/h2.web=update", "h2 through pki/sign/h2.web"},
		{"h2", "+/sign/h2.web=update", ""},
		{"h0", "pki/sign/{{identity.entity.name}}2.web=update", "h2 through pki/sign/h2.web"},
		{"h0", "auth/tpm/host/h3=update", "h3 through auth/tpm/host/h3"},
		{"h0", "pki/roles/*=update", "every host through pki/roles/h0.web"},
		{"h0", "pki/roles/*=update pki/sign/h1.web=update", "h1, every host through pki/sign/h1.web"},
		{"h0", "pki/roles/*=update pki/sign-verbatim=update", "every host through pki/sign-verbatim"},
	} {
		got := ""
		if found := index.reachOf(hostRules(t, tc.host, tc.rules), tc.host); found.path != "" {
			got = found.String()
		}
		if got != tc.want {
			t.Errorf("%s with %s: got %q, want %q", tc.host, tc.rules, got, tc.want)
		}
	}
}

func TestComparisonsGrowLinearlyWithWildcardRules(t *testing.T) {
	for _, rules := range []string{
		"transit/encrypt/*=update", "+/encrypt/key=update", "pki/sign/h1.*=update", "pki/sign/*=update", "*=update pki/sign/h1*=deny",
		"pki/sign/HOST.*=update", "+/data/HOST/*=read",
	} {
		comparisons := func(hosts int) (count int) {
			index := newHostIndex(hosts)
			index.match = func(rules openbao.Rules, path string) openbao.Rule {
				count++
				return rules.Match(path)
			}
			for n := range hosts {
				host := fmt.Sprint("h", n)
				index.reachOf(hostRules(t, host, rules), host)
			}
			return count
		}
		if small, large := comparisons(30), comparisons(300); large > 11*small {
			t.Errorf("%s: %d comparisons for 30 hosts, and %d for 300", rules, small, large)
		}
	}
}
