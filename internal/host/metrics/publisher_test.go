// SPDX-License-Identifier: Apache-2.0

package metrics

import (
	"log/slog"
	"net"
	"os"
	"testing"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
)

func TestPublisherReportsFailuresUntilRepaired(t *testing.T) {
	other := must.Get(net.Listen("tcp", "127.0.0.1:0"))(t)
	dir := t.TempDir() + "/missing"
	c := config.Metrics{Listen: other.Addr().String(), Textfile: dir + "/omen.prom"}
	var got [2]agent.Output
	p := NewPublisher(t.Context(), "v", c, slog.New(slog.DiscardHandler), func(listener, textfile agent.Output) {
		got = [2]agent.Output{listener, textfile}
	})
	p.ObserveState(testState())
	if got[0].FailureOf(c.Listen) == "" || got[1].FailureOf(c.Textfile) == "" {
		t.Errorf("before the repair: %v", got)
	}
	must.OK(t, other.Close())
	must.OK(t, os.Mkdir(dir, 0o755))
	for range 2 {
		p.ObserveState(testState())
		if got != [2]agent.Output{{Target: c.Listen}, {Target: c.Textfile}} {
			t.Errorf("after the repair: %v", got)
		}
	}
}
