// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"cmp"
	"context"
	"errors"
	"net"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/install/unitfile"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/host/rundir"
	"funlab.casa/omen/internal/host/secrets"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// extraChecks are of what omen-agent run does for other programs. None of it stops a
// renewal.
func extraChecks() []Check {
	return []Check{
		{
			Name: "metrics-textfile", Area: AreaInstall, run: checkTextfile,
			Asks:   "the folder of `textfile` in `[metrics]` exists without symbolic links, is writable, and is the one that node_exporter reads; the file is up to date",
			Remedy: "set textfile in [metrics] to a file in the folder that node_exporter reads, then " + afterChange,
		},
		{
			Name: "sinks", Area: AreaInstall, root: true, run: checkSinks,
			Asks:   "each `[[sink]]` has a valid token, in a folder on a tmpfs that only root can write and the token's owner can enter",
			Remedy: "omen-agent status shows why the last attempt failed",
		},
		{
			Name: "secrets", Area: AreaInstall, root: true, run: checkSecrets,
			Asks:   "each `[[secret]]` has its files, on a tmpfs; its owner exists; its last value was stored, and its service told",
			Remedy: "omen-agent secrets",
		},
		{
			Name: "workload-api", Area: AreaService, root: true, run: checkWorkloadAPI,
			Asks:   "the socket of `[workload_api]` accepts connections; its users exist and can enter its folder; its certificate is installed",
			Remedy: "start omen-agent run, which serves it: systemctl restart " + unitfile.Agent,
		},
	}
}

// afterChange has a unit's sandbox and its process follow agent.toml.
const afterChange = "systemctl daemon-reload && systemctl restart " + unitfile.Agent

func checkSinks(_ context.Context, p *exam) []Result {
	return eachOf(p.config.Sinks, "agent.toml has no [[sink]]", func(sink config.Sink) []Result {
		return or(p.badPlace(sink), token(p.state().Sinks[slices.Index(p.config.Sinks, sink)], time.Now()))
	})
}

// badPlace is why a token cannot be written, or not be read; nil where it can.
func (p *exam) badPlace(sink config.Sink) []Result {
	if sink.Owner == "" {
		return p.badFolder(sink.File, true, "")
	}
	if _, err := p.accounts().Find(sink.Owner); err != nil {
		return problem(sink.File, "create the user, or correct owner in [[sink]]", "its owner: %v", err)
	}
	return p.badFolder(sink.File, true, "its owner "+sink.Owner)
}

// badFolder reports a folder that omen-agent refuses to write to, or that the reader cannot enter. The
// reader "" is root.
func (p *exam) badFolder(file string, inMemory bool, reader string) []Result {
	folder := path.Dir(file)
	if err := rundir.Look(p.under("/"), folder, inMemory); err != nil {
		return problem(file, cmp.Or(errhint.Of(err), termsafe.Command("mkdir", "-p", "-m", "0711", folder)), "%v", err)
	}
	if _, err := os.Stat(p.under(folder)); err == nil && reader != "" && !passable(p.under(folder)) {
		return warning(file, "let all users enter "+folder+" and the folders above it", "%s cannot enter the folder", reader)
	}
	return nil
}

// token judges what is on record of a sink. The token itself is not read.
func token(s agent.SinkStatus, now time.Time) []Result {
	byHand := "start omen-agent run, which writes it: systemctl restart " + unitfile.Agent + "; or once by hand: " + termsafe.Command("omen-agent", "login", "--role", s.Role, "--sink", s.File)
	switch {
	case s.Failure != nil && now.After(s.Until):
		return problem(s.File, "", "role %s: no valid token; the last attempt failed: %s", s.Role, s.Failure.Message)
	case s.Failure != nil:
		return warning(s.File, "", "role %s: valid until %s, but the last attempt failed: %s", s.Role, s.Until.Format(time.RFC3339), s.Failure.Message)
	case s.Until.IsZero():
		return warning(s.File, byHand, "role %s: no token was written yet", s.Role)
	case s.Gone:
		return problem(s.File, byHand, "role %s: the file was removed", s.Role)
	case now.After(s.Until):
		return problem(s.File, byHand, "role %s: the token expired %s and was not replaced", s.Role, s.Until.Format(time.RFC3339))
	}
	return ok(s.File, "role %s: valid until %s", s.Role, s.Until.Format(time.RFC3339))
}

func checkSecrets(_ context.Context, p *exam) []Result {
	return eachOf(p.config.Secrets, "agent.toml has no [[secret]]", func(s config.Secret) []Result {
		if _, err := p.accounts().Find(cmp.Or(s.Owner, "0")); err != nil {
			return problem(s.Name, "create the user, or correct owner in [[secret]]", "its owner: %v", err)
		}
		if err := rundir.Look(p.under("/"), path.Dir(config.SecretsFolder), true); errors.Is(err, rundir.ErrNotMemory) {
			return problem(s.Name, "mount a tmpfs on "+path.Dir(config.SecretsFolder), "%v", err)
		}
		all := p.state().Secrets
		return secretFiles(all[slices.IndexFunc(all, func(one secrets.Status) bool { return one.Name == s.Name })])
	})
}

// secretFiles judges what is on record of a secret. No value is read.
func secretFiles(s secrets.Status) []Result {
	switch failures := s.Failures(); {
	case s.State == report.SecretFailed:
		return problem(s.Name, failures[len(failures)-1].Remedy, "%s", failures[len(failures)-1].Message)
	case s.Refused:
		return problem(s.Name, "have an operator let this host in again", "%s", s.Absence())
	case s.Sealed:
		return problem(s.Name, "", "%s", s.Absence())
	case len(failures) > 0:
		return warning(s.Name, "", "%s", failures[0].Message)
	case s.Missing != "":
		return warning(s.Name, "have an operator write its value, and list it under secrets in fleet.toml", "%s", s.Missing)
	case len(s.Keys) == 0:
		return warning(s.Name, "", "%s", s.Absence())
	}
	return ok(s.Name, "%s: %s", s.Folder, strings.Join(s.Keys, ", "))
}

func checkWorkloadAPI(ctx context.Context, p *exam) []Result {
	w := p.config.WorkloadAPI
	if !w.On() {
		return notApplicable("agent.toml has no [workload_api]")
	}
	results := p.badFolder(w.Socket, false, "its users")
	if len(results) > 0 && results[0].Status == Problem {
		return results
	}
	for _, user := range p.agent.UnknownUsers() {
		results = append(results, warning(string(user), "correct users in [workload_api]", "there is no such user on this host")...)
	}
	results = append(results, p.handedOut()...)
	connection, err := new(net.Dialer).DialContext(ctx, "unix", p.under(w.Socket))
	if err != nil {
		return append(results, problem(w.Socket, "", "no program serves it: %v", errors.Unwrap(err))...)
	}
	connection.Close()
	return or(results, ok(w.Socket, "served"))
}

// handedOut asks for the certificate as the socket does.
func (p *exam) handedOut() []Result {
	settings := p.agent.WorkloadAPI()
	if settings == nil {
		return problem("", "correct the [[certificate]] that [workload_api] names", "its certificate is not configured")
	}
	if _, err := settings.SVID(); err != nil {
		return problem(p.config.WorkloadAPI.Certificate, cmp.Or(errhint.Of(err), "omen-agent renew"), "cannot hand out the certificate: %v", err)
	}
	return nil
}
