// SPDX-License-Identifier: Apache-2.0

package attestation_test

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

	"funlab.casa/omen/install/remedy"
	"funlab.casa/omen/internal/agent"
	"funlab.casa/omen/internal/config"
	"funlab.casa/omen/internal/controller"
	"funlab.casa/omen/test/world"
)

// lookerProgram is this binary on spire. There it is the part of omen-agent run that asks the
// verifier, but it looks when it is told to, and not each minute.
const lookerProgram = "/usr/bin/looker"

// look is the main function of that program. It answers each line with one.
func look() int {
	ctx, log := context.Background(), slog.New(slog.NewTextHandler(os.Stderr, nil))
	c, err := config.Load(world.AgentConfig)
	var a *agent.Agent
	if err == nil {
		a, err = agent.New(c, log)
	}
	if err != nil {
		log.Error("cannot start", "error", err)
		return 1
	}
	q := controller.New(log, remedy.Of)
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
		if one.Kind == agent.AlarmQuarantine || one.Kind == agent.AlarmVerifier {
			all = append(all, fmt.Sprintf("%s %s: %s", one.Level, one.Kind, one.Reason))
		}
	}
	return strings.Join(all, " | ")
}

// looker is that program, running.
type looker struct {
	t   *testing.T
	in  io.Writer
	out *bufio.Reader
}

func (l *lab) startLooker(ctx context.Context, t *testing.T) *looker {
	t.Helper()
	if !l.Spire.Exists(lookerProgram) {
		must(t, l.Spire.WriteFile(lookerProgram, check(os.ReadFile("/proc/self/exe"))(t), 0o755))
	}
	command := l.Spire.Command(ctx, lookerProgram)
	in := check(command.StdinPipe())(t)
	k := &looker{t, in, bufio.NewReader(check(command.StdoutPipe())(t))}
	command.Stderr = t.Output()
	must(t, command.Start())
	t.Cleanup(func() { _, _ = in.Close(), command.Wait() })
	return k
}

func (k *looker) say(word string) string {
	k.t.Helper()
	check(fmt.Fprintln(k.in, word))(k.t)
	return strings.TrimSpace(check(k.out.ReadString('\n'))(k.t))
}

// looks returns the alarms about Keylime after so many looks.
func (k *looker) looks(n int) (alarms string) {
	k.t.Helper()
	for range n {
		alarms = k.say("look")
	}
	return alarms
}

// until looks until an alarm has these words.
func (k *looker) until(words string) {
	k.t.Helper()
	ctx, cancel := context.WithTimeout(k.t.Context(), 2*time.Minute)
	defer cancel()
	must(k.t, world.Await(ctx, func(context.Context) error {
		if alarms := k.looks(1); !strings.Contains(alarms, words) {
			return fmt.Errorf("%q is not in %q", words, alarms)
		}
		return nil
	}))
}
