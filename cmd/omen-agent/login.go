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
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/util/termsafe"
)

type loginCommand struct {
	Role  string `help:"Role of the auth method. Default: the role of the sink, or of [openbao]." placeholder:"NAME"`
	Sink  string `help:"Write the token to this file on a tmpfs, for another program." placeholder:"FILE" xor:"to"`
	Print bool   `help:"Write the token to standard output, which must not be a terminal." xor:"to"`
}

// Run logs in once.
func (l *loginCommand) Run(j *job) error {
	if l.Print && isTerminal(j.stdout) {
		return usageError(errTerminal)
	}
	a, err := j.agent()
	if err != nil {
		return err
	}
	if l.Sink != "" {
		return l.fill(j, a)
	}
	session, err := a.Login(j.ctx, cmp.Or(l.Role, a.Config().OpenBao.Role))
	if err != nil {
		return err
	}
	if l.Print && j.cli.Output == "text" {
		_, err := j.stdout.Write(append(session.Token.Reveal(), '\n'))
		return err
	}
	return show(j, printed(session, l.Print), loggedInText)
}

// fill writes a token to a file, by its [[sink]] table where there is one.
func (l *loginCommand) fill(j *job, a *agent.Agent) error {
	c, sink := a.Config(), config.Sink{File: l.Sink}
	if i := slices.IndexFunc(c.Sinks, func(s config.Sink) bool { return s.File == l.Sink }); i >= 0 {
		sink = c.Sinks[i]
	}
	sink.Role = cmp.Or(l.Role, sink.Role)
	if err := sink.Check(c); err != nil {
		return err
	}
	filled, err := a.Fill(j.ctx, sink)
	if err != nil {
		return err
	}
	return show(j, filled, func(w io.Writer, f *agent.Filled) {
		termsafe.Fprintf(w, "host\t%s\nrole\t%s\ntoken in\t%s\tuntil %s\n", f.Host, f.Role, f.File, when(f.Until))
	})
}

// errTerminal keeps a token out of a terminal.
var errTerminal = errors.New("--print: standard output is a terminal")

// loggedIn is what a login gave.
type loggedIn struct {
	Host     string   `json:"host"` // the server's name for this host
	Role     string   `json:"role"`
	EKClass  string   `json:"ek_class"`
	Boot     string   `json:"boot"`
	Policies []string `json:"policies"`
	TTL      int      `json:"ttl"`             // seconds
	Token    string   `json:"token,omitempty"` // where it was asked for
}

// printed is what is shown of a session. With its token it goes where --print says, and
// nowhere else.
func printed(s *bao.Session, token bool) *loggedIn {
	l := &loggedIn{
		Host: s.Host, Role: s.Metadata["role"], EKClass: s.Metadata["ek_class"], Boot: s.Metadata["boot"],
		Policies: s.Policies, TTL: int(s.TTL / time.Second),
	}
	if token {
		l.Token = string(s.Token.Reveal())
	}
	return l
}

func loggedInText(w io.Writer, l *loggedIn) {
	termsafe.Fprintf(w, "host\t%s\n", l.Host)
	termsafe.Fprintf(w, "role\t%s\n", l.Role)
	termsafe.Fprintf(w, "endorsement key\t%s\n", l.EKClass)
	termsafe.Fprintf(w, "boot\t%s\n", l.Boot)
	termsafe.Fprintf(w, "policies\t%s\n", list(l.Policies))
	termsafe.Fprintf(w, "token\tdiscarded; it was valid for %s\n", time.Duration(l.TTL)*time.Second)
}

// sinksText shows the tokens that are kept for other programs.
func sinksText(p page, sinks []agent.SinkStatus, now time.Time) {
	for _, s := range sinks {
		state := "until " + when(s.Until)
		if s.Until.Before(now) || s.Gone {
			state = "NO TOKEN"
		}
		p.row("sink", fmt.Sprintf("%s of role %s: %s", s.File, s.Role, state))
		if s.Failure != nil {
			p.row("", "last attempt failed: "+s.Failure.Message)
		}
	}
}
