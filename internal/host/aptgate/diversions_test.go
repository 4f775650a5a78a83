// SPDX-License-Identifier: Apache-2.0

package aptgate

import (
	"os"
	"testing"

	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/testutil/dpkgtest"
	"funlab.casa/omen/internal/testutil/must"
)

// divert does what the preinst script of the package wrapper would do.
func (h *testHost) divert(path string) { h.Run("dpkg-divert", "--package=wrapper", "--rename", path) }

func TestDivertedProgramIsAllowedBeforeDpkgReturns(t *testing.T) {
	h := newHost(t, checked)
	wrapper := dpkgtest.Build(t, "wrapper", "1")
	h.run("dpkg", "-i", dpkgtest.Build(t, "tool", "1"))
	must.OK(t, h.allow(wrapper, dpkgtest.Build(t, "later", "1")))
	h.divert("/usr/bin/tool")
	h.run("dpkg", "--unpack", wrapper)
	for _, want := range []string{`"/usr/bin/tool.distrib" wrapper`, "[installed]\ntool all 1", "[incoming]\nlater all 1"} {
		wantContains(t, h.server.status.List, want)
	}
	if h.server.status.Answer.List != h.server.status.Digest {
		t.Error("dpkg has returned before the answer")
	}
	h.server.requests = 0
	h.run("dpkg", "--configure", "--pending")
	if h.server.requests > 0 {
		t.Error("the hook has asked twice")
	}
}

func TestCopiedProgramIsAllowedBeforeDpkgReturns(t *testing.T) {
	h := newHost(t, checked)
	h.run("dpkg", "--unpack", dpkgtest.Build(t, "tool", "1"))
	h.Write("/etc/cron.daily/tool", string(must.Get(os.ReadFile(h.Dir+"/usr/bin/tool"))(t)), 0o755)
	h.run("dpkg", "--configure", "--pending")
	wantContains(t, h.server.status.List, `"/usr/bin/tool" "/etc/cron.daily/tool"`)
	if h.server.status.Answer.List != h.server.status.Digest {
		t.Error("dpkg has returned before the answer")
	}
}

func TestDiversionDoesNotStopDpkg(t *testing.T) {
	for name, tc := range map[string]struct {
		path    string
		prepare func(*testHost)
	}{
		"a data file": {"/usr/share/tool.txt", func(*testHost) {}},
		"an outage":   {"/usr/bin/tool", func(h *testHost) { h.server.err = errSealed }},
		"a lost list": {"/usr/bin/tool", func(h *testHost) { h.server.status = keylimestate.PackageStatus{Answer: h.server.status.Answer} }},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHost(t, checked)
			h.Write("/usr/share/tool.txt", "text\n", 0o644)
			h.run("dpkg", "-i", dpkgtest.Build(t, "tool", "1"))
			h.divert(tc.path)
			tc.prepare(h)
			h.run("dpkg", "--configure", "--pending")
			h.wantWrites(1)
			h.server.requests = 0
			h.run("dpkg", "--configure", "--pending")
			if h.server.requests > 0 {
				t.Error("the hook has asked twice")
			}
		})
	}
}
