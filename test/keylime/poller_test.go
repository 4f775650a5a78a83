// SPDX-License-Identifier: Apache-2.0

package keylime_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/host/controller"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
	"funlab.casa/omen/internal/util/errhint"
)

// pollerProgram is this test binary on spire. It runs the Keylime controller of omen-agent run, but
// polls on request instead of on a timer.
const pollerProgram = "/usr/bin/poller"

// runPoller is the main function of that program. It prints one line for each line that it reads.
func runPoller() int {
	ctx, log := context.Background(), slog.New(slog.NewTextHandler(os.Stderr, nil))
	c, err := config.Load(testnet.AgentConfig)
	var a *agent.Agent
	if err == nil {
		a, err = agent.New(c, log)
	}
	if err != nil {
		log.Error("cannot start", "error", err)
		return 1
	}
	q := controller.New(log, errhint.Of)
	q.Use(a.Tenant())
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		if lines.Text() == "token" {
			fmt.Println(tokenOf(ctx, a))
			continue
		}
		q.Poll(ctx)
		fmt.Println(alarmsOf(ctx, a))
	}
	return 0
}

func tokenOf(ctx context.Context, a *agent.Agent) string {
	session, err := a.Tenant().LogIn(ctx)
	if err != nil {
		return err.Error()
	}
	return string(session.Token.Reveal())
}

func alarmsOf(ctx context.Context, a *agent.Agent) string {
	state, _ := a.Look(ctx) //nolint:errcheck // the state is valid
	var all []string
	for _, one := range state.Alarms {
		if one.Kind == agent.AlarmQuarantine || one.Kind == agent.AlarmVerifier || one.Kind == agent.AlarmDuplicate {
			all = append(all, fmt.Sprintf("%s %s: %s", one.Level, one.Kind, one.Reason))
		}
	}
	return strings.Join(all, " | ")
}

// poller is that program, running.
type poller struct {
	t   *testing.T
	in  io.Writer
	out *bufio.Reader
}

func (l *lab) startPoller(ctx context.Context, t *testing.T) *poller {
	t.Helper()
	if !l.Spire.Exists(pollerProgram) {
		must.OK(t, l.Spire.WriteFile(pollerProgram, must.Get(os.ReadFile("/proc/self/exe"))(t), 0o755))
	}
	command := l.Spire.Command(ctx, pollerProgram)
	in := must.Get(command.StdinPipe())(t)
	k := &poller{t, in, bufio.NewReader(must.Get(command.StdoutPipe())(t))}
	command.Stderr = t.Output()
	must.OK(t, command.Start())
	t.Cleanup(func() { _, _ = in.Close(), command.Wait() })
	return k
}

func (k *poller) say(word string) string {
	k.t.Helper()
	must.Get(fmt.Fprintln(k.in, word))(k.t)
	return strings.TrimSpace(must.Get(k.out.ReadString('\n'))(k.t))
}

// polls polls n times, and returns the alarms about Keylime.
func (k *poller) polls(n int) (alarms string) {
	k.t.Helper()
	for range n {
		alarms = k.say("poll")
	}
	return alarms
}

// until polls until an alarm contains the text.
func (k *poller) until(words string) {
	k.t.Helper()
	ctx, cancel := context.WithTimeout(k.t.Context(), 2*time.Minute)
	defer cancel()
	must.OK(k.t, wait.Poll(ctx, func(context.Context) error {
		if alarms := k.polls(1); !strings.Contains(alarms, words) {
			return fmt.Errorf("%q is not in %q", words, alarms)
		}
		return nil
	}))
}
