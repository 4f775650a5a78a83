// SPDX-License-Identifier: Apache-2.0

package keylime_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/keylimecontroller"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
	"funlab.casa/omen/internal/util/errhint"
)

// pollerProgram is the path of a copy of this test binary on host spire. When started from that
// path, the binary runs omen-agent's Keylime controller, but polls on request instead of on a
// timer.
const pollerProgram = "/usr/bin/poller"

// runPoller is the main function of pollerProgram. For each input line it prints one line: an
// OpenBao token if the input is "token", and otherwise the alarms after one poll.
func runPoller() int {
	ctx := context.Background()
	log := slog.New(slog.NewTextHandler(os.Stderr, nil))
	c, err := config.Load(testnet.AgentConfig)
	var a *agent.Agent
	if err == nil {
		a, err = agent.New(c, log)
	}
	if err != nil {
		log.Error("cannot start", "error", err)
		return 1
	}
	ctrl := keylimecontroller.New(log, errhint.Of)
	ctrl.SetTenant(a.Tenant())
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		if lines.Text() == "token" {
			fmt.Println(loginToken(ctx, a))
			continue
		}
		ctrl.Poll(ctx)
		fmt.Println(keylimeAlarms(ctx, a))
	}
	return 0
}

func loginToken(ctx context.Context, a *agent.Agent) string {
	session, err := a.Tenant().LogIn(ctx)
	if err != nil {
		return err.Error()
	}
	return string(session.Token.Reveal())
}

func keylimeAlarms(ctx context.Context, a *agent.Agent) string {
	state, _ := a.Reconcile(ctx) //nolint:errcheck // the state is usable even if there is an error
	var alarms []string
	for _, alarm := range state.Alarms {
		if slices.Contains([]agent.AlarmKind{agent.AlarmAttestation, agent.AlarmQuarantine, agent.AlarmVerifier, agent.AlarmDuplicateAgent}, alarm.Kind) {
			alarms = append(alarms, fmt.Sprintf("%s %s: %s", alarm.Level, alarm.Kind, alarm.Reason))
		}
	}
	return strings.Join(alarms, " | ")
}

// A poller controls a running pollerProgram.
type poller struct {
	t   *testing.T
	in  io.Writer
	out *bufio.Reader
}

func (env *testEnv) startPoller(ctx context.Context, t *testing.T) *poller {
	t.Helper()
	if !env.Spire.Exists(pollerProgram) {
		must.OK(t, env.Spire.WriteFile(pollerProgram, must.Get(os.ReadFile("/proc/self/exe"))(t), 0o755))
	}
	command := env.Spire.Command(ctx, pollerProgram)
	in := must.Get(command.StdinPipe())(t)
	p := &poller{t, in, bufio.NewReader(must.Get(command.StdoutPipe())(t))}
	command.Stderr = t.Output()
	must.OK(t, command.Start())
	t.Cleanup(func() {
		_ = in.Close()
		_ = command.Wait()
	})
	return p
}

func (p *poller) send(command string) string {
	p.t.Helper()
	must.Get(fmt.Fprintln(p.in, command))(p.t)
	return strings.TrimSpace(must.Get(p.out.ReadString('\n'))(p.t))
}

// poll makes the controller poll n times, and returns the Keylime alarms after the last poll.
func (p *poller) poll(n int) (alarms string) {
	p.t.Helper()
	for range n {
		alarms = p.send("poll")
	}
	return alarms
}

// pollUntilAlarm makes the controller poll until an alarm contains want.
func (p *poller) pollUntilAlarm(want string) {
	p.t.Helper()
	wait.ForSuccess(p.t, 2*time.Minute, func(context.Context) error {
		if alarms := p.poll(1); !strings.Contains(alarms, want) {
			return fmt.Errorf("%q is not in %q", want, alarms)
		}
		return nil
	})
}
