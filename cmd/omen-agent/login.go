// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/util/termcolor"
	"funlab.casa/omen/internal/util/termsafe"
)

type loginCommand struct {
	Role  string `help:"Auth role to log in with. Default: the role in the [[sink]] table, or in [openbao]." placeholder:"NAME"`
	Sink  string `help:"Write the token to this file on a tmpfs, for another program." placeholder:"FILE" xor:"to"`
	Print bool   `help:"Write the token to standard output, which must not be a terminal." xor:"to"`
}

// Run logs in to OpenBao once, and prints, stores or discards the token.
func (l *loginCommand) Run(inv *invocation) error {
	if l.Print && termcolor.IsTerminal(inv.stdout) {
		return usageError(errStdoutIsTerminal)
	}
	a, err := inv.newAgent()
	if err != nil {
		return err
	}
	if l.Sink != "" {
		return l.writeSink(inv, a)
	}
	session, err := a.Login(inv.ctx, cmp.Or(l.Role, a.Config().OpenBao.Role))
	if err != nil {
		return err
	}
	if l.Print && inv.cli.Output == "text" {
		_, err := inv.stdout.Write(append(session.Token.Reveal(), '\n'))
		return err
	}
	return printResult(inv, newLoginResult(session, l.Print), printLoginResult)
}

// writeSink writes a token to the file given by --sink. If agent.toml has a [[sink]] table for that
// file, its settings apply.
func (l *loginCommand) writeSink(inv *invocation, a *agent.Agent) error {
	c := a.Config()
	sink := config.Sink{File: l.Sink}
	if i := slices.IndexFunc(c.Sinks, func(s config.Sink) bool { return s.File == l.Sink }); i >= 0 {
		sink = c.Sinks[i]
	}
	sink.Role = cmp.Or(l.Role, sink.Role)
	if err := sink.Check(c); err != nil {
		return err
	}
	token, err := a.FillSink(inv.ctx, sink)
	if err != nil {
		return err
	}
	return printResult(inv, token, func(w io.Writer, f *agent.SinkToken) {
		termsafe.Fprintf(w, "host\t%s\nrole\t%s\ntoken file\t%s\texpires %s\n", f.Host, f.Role, f.File, formatTime(f.Until))
	})
}

// errStdoutIsTerminal is returned for --print on a terminal, whose scrollback would retain the
// token.
var errStdoutIsTerminal = errors.New("--print: standard output is a terminal; redirect it to a pipe or file")

// loginResult is the output of "omen-agent login".
type loginResult struct {
	Host     string   `json:"host"` // the host's name in OpenBao
	Role     string   `json:"role"`
	EKClass  string   `json:"ek_class"`
	Boot     string   `json:"boot"`
	Policies []string `json:"policies"`
	TTL      int      `json:"ttl"`             // in seconds
	Token    string   `json:"token,omitempty"` // set only with --print
}

// newLoginResult returns the printable details of a session. A result that includes the token must
// be written only to the output of --print.
func newLoginResult(s *bao.Session, includeToken bool) *loginResult {
	l := &loginResult{
		Host: s.Host, Role: s.Metadata["role"], EKClass: s.Metadata["ek_class"], Boot: s.Metadata["boot"],
		Policies: s.Policies, TTL: int(s.TTL / time.Second),
	}
	if includeToken {
		l.Token = string(s.Token.Reveal())
	}
	return l
}

func printLoginResult(w io.Writer, l *loginResult) {
	termsafe.Fprintf(w, "host\t%s\n", l.Host)
	termsafe.Fprintf(w, "role\t%s\n", l.Role)
	termsafe.Fprintf(w, "endorsement key\t%s\n", l.EKClass)
	termsafe.Fprintf(w, "boot\t%s\n", l.Boot)
	termsafe.Fprintf(w, "policies\t%s\n", formatList(l.Policies))
	termsafe.Fprintf(w, "token\tdiscarded (it was valid for %s)\n", time.Duration(l.TTL)*time.Second)
}

// printSinks prints the status of each token sink.
func printSinks(writer columnWriter, sinks []agent.SinkStatus, now time.Time) {
	for _, s := range sinks {
		state := "token expires " + formatTime(s.Until)
		if s.Until.Before(now) || s.Missing {
			state = "NO TOKEN"
		}
		writer.writeRow("sink", fmt.Sprintf("%s (role %s): %s", s.File, s.Role, state))
		if s.Failure != nil {
			writer.writeRow("", "last attempt failed: "+s.Failure.Message)
		}
	}
}
