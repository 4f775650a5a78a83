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

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/rundir"
	"funlab.casa/omen/internal/host/secrets"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/system/unitfile"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// sideServiceChecks returns the checks for the features that "omen-agent run" provides to other
// programs. A failure of these features never blocks a renewal.
func sideServiceChecks() []Check {
	return []Check{
		{
			Name: "metrics-textfile", Area: AreaInstall, run: checkTextfile,
			Description: "The directory of `textfile` in `[metrics]` exists, is writable and has no symlinks in its path. node_exporter reads that directory, and the file is up to date.",
			Hint:        "set textfile in [metrics] to a file in the directory that node_exporter reads, and then run: " + reloadAndRestartCommand,
		},
		{
			Name: "metrics-listen", Area: AreaService, needsRoot: true, run: checkMetricsListener,
			Description: "omen-agent was able to open the port of `listen` in `[metrics]`.",
			Hint:        "set listen in [metrics] to a free port, and then run: " + reloadAndRestartCommand,
		},
		{
			Name: "sinks", Area: AreaInstall, needsRoot: true, run: checkSinks,
			Description: "Each `[[sink]]` has a valid token. Its directory is on a tmpfs, writable only by root, and accessible to the token's owner.",
			Hint:        `run "omen-agent status" to see why the last attempt failed`,
		},
		{
			Name: "secrets", Area: AreaInstall, needsRoot: true, run: checkSecrets,
			Description: "Each `[[secret]]` has its files on a tmpfs, and its owner exists. Its latest value was stored, and its service was reloaded and has not failed.",
			Hint:        "omen-agent secrets",
		},
		{
			Name: "workload-api", Area: AreaService, needsRoot: true, run: checkWorkloadAPI,
			Description: "The socket of `[workload_api]` accepts connections, its users exist and can enter its directory, and its certificate is installed.",
			Hint:        "omen-agent must be running to serve the socket. Start it with: systemctl restart " + unitfile.Agent,
		},
	}
}

// reloadAndRestartCommand applies a changed agent.toml to both the unit's sandbox and the running
// process.
const reloadAndRestartCommand = "systemctl daemon-reload && systemctl restart " + unitfile.Agent

func checkSinks(_ context.Context, env *checkEnv) []Result {
	return checkEach(env.config.Sinks, "agent.toml has no [[sink]]", func(sink config.Sink) []Result {
		return resultsOr(env.checkSinkPath(sink), checkSinkStatus(env.state().Sinks[slices.Index(env.config.Sinks, sink)], time.Now()))
	})
}

// checkSinkPath checks that the agent can write the sink's token file, and that the file's owner
// can read it. It returns nil if both are possible.
func (env *checkEnv) checkSinkPath(sink config.Sink) []Result {
	if sink.Owner == "" {
		return env.checkParentDir(sink.File, true, "")
	}
	if _, err := env.accounts().Find(sink.Owner); err != nil {
		return problemResult(sink.File, "create the user, or correct owner in [[sink]]", "cannot find the file's owner: %v", err)
	}
	return env.checkParentDir(sink.File, true, "its owner "+sink.Owner)
}

// checkParentDir checks the directory that contains file. It reports a problem if omen-agent would
// refuse to write there, and a warning if reader cannot enter the directory. An empty reader means
// root, which can enter any directory.
func (env *checkEnv) checkParentDir(file string, inMemory bool, reader string) []Result {
	dir := path.Dir(file)
	if err := rundir.Check(env.hostPath("/"), dir, inMemory); err != nil {
		return problemResult(file, cmp.Or(errhint.Of(err), "check the path, and that the file system of "+dir+" is mounted"), "%v", err)
	}
	if _, err := os.Stat(env.hostPath(dir)); err == nil && reader != "" && !isWorldTraversable(env.hostPath(dir)) {
		return warningResult(file, "allow all users to enter "+dir+" and its parent directories", "%s cannot enter the directory", reader)
	}
	return nil
}

// checkSinkStatus evaluates the recorded status of a sink. It does not read the token.
func checkSinkStatus(s agent.SinkStatus, now time.Time) []Result {
	manualHint := `run "systemctl restart ` + unitfile.Agent + `" so that omen-agent keeps the token fresh. To write a token just once, run: ` + termsafe.Command("omen-agent", "login", "--role", s.Role, "--sink", s.File)
	switch {
	case s.Failure != nil && now.After(s.Until):
		return problemResult(s.File, "", "role %s has no valid token, and the last attempt failed: %s", s.Role, s.Failure.Message)
	case s.Failure != nil:
		return warningResult(s.File, "", "the token for role %s is valid until %s, but the last attempt failed: %s", s.Role, termsafe.Time(s.Until), s.Failure.Message)
	case s.Until.IsZero():
		return warningResult(s.File, manualHint, "no token was written yet for role %s", s.Role)
	case s.Missing:
		return problemResult(s.File, manualHint, "the token file for role %s was removed", s.Role)
	case now.After(s.Until):
		return problemResult(s.File, manualHint, "the token for role %s expired at %s and was not replaced", s.Role, termsafe.Time(s.Until))
	}
	return okResult(s.File, "the token for role %s is valid until %s", s.Role, termsafe.Time(s.Until))
}

func checkSecrets(ctx context.Context, env *checkEnv) []Result {
	return checkEach(env.config.Secrets, "agent.toml has no [[secret]]", func(s config.Secret) []Result {
		if _, err := env.accounts().Find(cmp.Or(s.Owner, "0")); err != nil {
			return problemResult(s.Name, "create the user, or correct owner in [[secret]]", "cannot find the secret's owner: %v", err)
		}
		if err := rundir.Check(env.hostPath("/"), path.Dir(config.SecretsDir), true); errors.Is(err, rundir.ErrNotTmpfs) {
			return problemResult(s.Name, "mount a tmpfs on "+path.Dir(config.SecretsDir), "%v", err)
		}
		statuses := env.state().Secrets
		results := checkSecretStatus(statuses[slices.IndexFunc(statuses, func(status secrets.Status) bool { return status.Name == s.Name })])
		return append(results, env.checkUnitFault(ctx, s.Name, s.Service.Unit)...)
	})
}

// checkSecretStatus evaluates the recorded status of a secret. It does not read the secret's value.
func checkSecretStatus(s secrets.Status) []Result {
	failures := s.Failures()
	switch {
	case s.State == report.SecretFailed:
		return problemResult(s.Name, failures[len(failures)-1].Hint, "%s", failures[len(failures)-1].Message)
	case s.Refused && strings.HasSuffix(s.Missing, string(attest.RuleHostDisabled)):
		return problemResult(s.Name, `this host is disabled, quarantined or removed. An operator can see when and why with "omen host HOST"`, "%s", s.AbsenceReason())
	case s.Refused, s.Sealed:
		return problemResult(s.Name, "", "%s", s.AbsenceReason())
	case len(failures) > 0:
		return warningResult(s.Name, "", "%s", failures[0].Message)
	case s.Missing != "":
		return warningResult(s.Name, "write the secret's value to OpenBao, and list the secret under secrets in fleet.toml", "%s", s.Missing)
	case len(s.Keys) == 0:
		return warningResult(s.Name, "", "%s", s.AbsenceReason())
	}
	return okResult(s.Name, "%s: %s", s.Dir, strings.Join(s.Keys, ", "))
}

func checkWorkloadAPI(ctx context.Context, env *checkEnv) []Result {
	w := env.config.WorkloadAPI
	if !w.Enabled() {
		return notApplicable("agent.toml has no [workload_api]")
	}
	results := env.checkParentDir(w.Socket, false, "its users")
	if len(results) > 0 && results[0].Status == Problem {
		return results
	}
	for _, user := range env.agent.UnknownUsers() {
		results = append(results, warningResult(string(user), "correct users in [workload_api]", "there is no such user on this host")...)
	}
	results = append(results, env.checkSVID()...)
	conn, err := new(net.Dialer).DialContext(ctx, "unix", env.hostPath(w.Socket))
	if err != nil {
		return append(results, problemResult(w.Socket, "", "nothing is listening on the socket: %v", errors.Unwrap(err))...)
	}
	conn.Close()
	return resultsOr(results, okResult(w.Socket, "accepts connections"))
}

// checkSVID loads the certificate with the same function that the Workload API server uses. It
// returns nil on success.
func (env *checkEnv) checkSVID() []Result {
	settings := env.agent.WorkloadAPI()
	if settings == nil {
		return problemResult("", "correct the [[certificate]] that [workload_api] names", "its certificate is not configured")
	}
	if _, err := settings.SVID(); err != nil {
		return problemResult(env.config.WorkloadAPI.Certificate, cmp.Or(errhint.Of(err), "omen-agent renew"), "cannot provide the certificate to clients: %v", err)
	}
	return nil
}
