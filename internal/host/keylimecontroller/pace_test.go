// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"fmt"
	"testing"
	"time"

	"funlab.casa/omen/internal/keylime/keylimeapi"
)

func TestLagIsReportedOnlyIfMostHostsWaitLong(t *testing.T) {
	// Each host has the counts of its attestations at polls that are a minute apart.
	var (
		onTime    = []int{0, 25, 50, 75}
		slowTPM   = []int{0, 10, 20, 30}
		late      = []int{0, 3, 6, 9}
		rebooted  = []int{0, 25, 50, 52}
		recovered = []int{0, 3, 6, 31}
		readded   = []int{90, 93, 1, 4}
		down      = []int{0, 25, 50, 50}
	)
	for name, test := range map[string]struct {
		interval time.Duration
		hosts    [][]int
		want     string
	}{
		"on time":              {2 * time.Second, [][]int{onTime}, "<nil>"},
		"slow TPM":             {time.Second, [][]int{slowTPM}, "<nil>"},
		"late":                 {2 * time.Second, [][]int{late, late, onTime}, "&{20 2}"},
		"late, and then down":  {2 * time.Second, [][]int{{0, 3, 6, 6}}, "&{20 2}"},
		"one of two is late":   {2 * time.Second, [][]int{late, onTime}, "<nil>"},
		"longer interval":      {15 * time.Second, [][]int{late}, "<nil>"},
		"unreported interval":  {0, [][]int{late}, "<nil>"},
		"reboot":               {2 * time.Second, [][]int{rebooted}, "<nil>"},
		"recovered":            {2 * time.Second, [][]int{recovered}, "<nil>"},
		"added again":          {2 * time.Second, [][]int{readded}, "<nil>"},
		"down":                 {2 * time.Second, [][]int{down}, "<nil>"},
		"no host has measures": {2 * time.Second, nil, "<nil>"},
	} {
		var all paces
		for minute := range len(onTime) {
			agents := map[string]keylimeapi.AgentStatus{}
			for i, counts := range test.hosts {
				agents[fmt.Sprint(i)] = keylimeapi.AgentStatus{
					Verdict: keylimeapi.VerdictAttested, Count: counts[minute], LastAttested: time.Unix(int64(60*minute), 0), QuoteInterval: test.interval,
				}
			}
			all = all.next(agents)
		}
		if got := fmt.Sprint(all.lag()); got != test.want {
			t.Errorf("%s: got the lag %s, want %s", name, got, test.want)
		}
	}
}

func TestOnlyOverloadExcusesLateQuote(t *testing.T) {
	behind := func(gap time.Duration) paces {
		return paces{"other": {quoteInterval: 2 * time.Second, gaps: [2]time.Duration{gap, gap}}}
	}
	for name, test := range map[string]struct {
		paces                 paces
		responseTime, overdue time.Duration
		want                  keylimeapi.Verdict
	}{
		"no load":               {behind(3 * time.Second), time.Second, 10 * time.Second, keylimeapi.VerdictRetrying},
		"slow response":         {nil, 30 * time.Second, time.Minute, keylimeapi.VerdictAttested},
		"other hosts wait too":  {behind(30 * time.Second), time.Second, time.Minute, keylimeapi.VerdictAttested},
		"stalled under load":    {behind(30 * time.Second), time.Second, 3 * time.Minute, keylimeapi.VerdictRetrying},
		"beyond the limit":      {behind(time.Hour), time.Second, 6 * time.Minute, keylimeapi.VerdictRetrying},
		"unreachable with load": {behind(30 * time.Second), 30 * time.Second, 0, keylimeapi.VerdictRetrying},
	} {
		agents := map[string]keylimeapi.AgentStatus{"late": {Verdict: keylimeapi.VerdictRetrying, Overdue: test.overdue}}
		test.paces.excuseLateQuotes(agents, test.responseTime)
		if got := agents["late"].Verdict; got != test.want {
			t.Errorf("%s: got %s, want %s", name, got, test.want)
		}
	}
}
