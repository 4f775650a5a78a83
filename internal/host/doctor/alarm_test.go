// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/testutil/must"
)

// setAlarmScript writes script to a file and configures it as the command in [alarm].
func (h *testHost) setAlarmScript(script string) {
	h.writeFile("tell", script, 0o755)
	h.extraTOML = fmt.Sprintf("[alarm]\ncommand = [%q]\n", h.path("tell"))
}

func (h *testHost) checkFileContent(name, want string) {
	h.t.Helper()
	if text, _ := os.ReadFile(h.path(name)); string(text) != want { //nolint:errcheck // a missing file counts as empty
		h.t.Errorf("%s has %q, not %q", name, text, want)
	}
}

func testAlarmCheck(t *testing.T) {
	h := newHostInDir(t, os.TempDir()) // /dev/shm may be mounted noexec
	h.wantResult("alarm", NotApplicable, "no valid command")
	h.extraTOML = "[alarm]\ncommand = [\"mail\"]\n"
	h.wantResult("alarm", Problem, `command = ["mail"]`)
	h.setAlarmScript("#!/bin/sh\necho \"$OMEN_LEVEL $OMEN_KIND\" >>" + h.path("told") + "\n")
	d := h.newDoctor()
	if results := checkAlarm(t.Context(), d.newCheckEnv()); results[0].Status != OK || !strings.HasSuffix(results[0].Message, `run "omen-agent doctor --check alarm"`) {
		t.Errorf("%+v", results)
	}
	h.checkFileContent("told", "") // the command runs only with --check alarm
	h.wantOK("alarm")
	h.checkFileContent("told", "warning test\n")
	h.setAlarmScript("#!/bin/sh\necho no route; exit 7\n")
	h.wantResult("alarm", Problem, "exit status 7: no route")
	must.OK(t, os.Chmod(h.path("tell"), 0o644))
	h.wantResult("alarm", Problem, "not executable")
	must.OK(t, os.Remove(h.path("tell")))
	h.wantResult("alarm", Problem, "no such file")
}

// The alarm command's file may be created, or change its owner, after agent.toml was loaded.
func TestAlarmCommandIsRevalidated(t *testing.T) {
	h := newHostInDir(t, os.TempDir())
	h.setAlarmScript("#!/bin/sh\necho ran >" + h.path("told") + "\n")
	a := h.newDoctor().newCheckEnv().agent
	must.OK(t, os.Chown(h.path("tell"), 4711, 0))
	if err := a.Notify(t.Context(), agent.Alarm{}); err == nil {
		t.Error("another user's program is run")
	}
	h.checkFileContent("told", "")
}

func readAlarmExample(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile("testdata/alarm/" + name)
	must.OK(t, err)
	return string(text)
}

// TestAlarmExamplesResistShellInjection runs the documented example scripts with a reason full of
// shell metacharacters, which a malicious server could supply.
func TestAlarmExamplesResistShellInjection(t *testing.T) {
	h := newHostInDir(t, os.TempDir())
	h.writeFile("var/lib/omen-agent/state/status.json", `{"host": "web3"}`, 0o600)
	reason := "@" + h.path("etc/passwd") + " $(id) `id` \"-x\" * \\n~!id \\c"
	notify := func(script string) {
		h.setAlarmScript(script)
		testAlarm := agent.Alarm{Kind: agent.AlarmExpiry, Level: alarm.Critical, Certificate: "nginx", Reason: reason + "\n~!id\x1b" + strings.Repeat("x", 600)}
		must.OK(t, h.newDoctor().newCheckEnv().agent.Notify(t.Context(), testAlarm))
	}
	want := "critical expiry nginx: " + (reason + " ~!id\ufffd" + strings.Repeat("x", 600))[:512-len("…")] + "…"

	h.writeFile("bin/mail", "#!/bin/sh\n{ printf '%s|' \"$@\"; cat; } >"+h.path("mailed")+"\n", 0o755)
	notify(strings.Replace(readAlarmExample(t, "mail"), "| mail ", "| "+h.path("bin/mail")+" ", 1))
	h.checkFileContent("mailed", "-s|omen: web3|root|"+want+"\n")

	postedBodies := make(chan string, 1)
	ntfy := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		postedBodies <- fmt.Sprintln(r.Method, r.URL.Path, string(body), err)
	}))
	defer ntfy.Close()
	script := strings.Replace(readAlarmExample(t, "ntfy"), "https://ntfy.example.test", ntfy.URL, 1)
	if !strings.Contains(script, ntfy.URL) {
		t.Fatal("the example has another address")
	}
	notify(script)
	if len(postedBodies) == 0 || <-postedBodies != "POST /web3 "+want+" <nil>\n" {
		t.Errorf("%q was not posted", want)
	}
}

func TestAlarmExamplesMatchDocs(t *testing.T) {
	page, err := os.ReadFile("../../../docs/monitoring.md")
	must.OK(t, err)
	for _, name := range []string{"mail", "ntfy"} {
		if _, line, _ := strings.Cut(readAlarmExample(t, name), "\n"); !strings.Contains(string(page), strings.TrimSpace(line)) {
			t.Errorf("docs/monitoring.md does not have %s", line)
		}
	}
}
