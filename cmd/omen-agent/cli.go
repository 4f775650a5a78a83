// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/host/daemon"
	"funlab.casa/omen/internal/host/doctor"
	"funlab.casa/omen/internal/host/journald"
	"funlab.casa/omen/internal/util/clidoc"
	"funlab.casa/omen/internal/util/termsafe"
)

const configPath = config.DefaultPath

// cli defines the commands, flags and help output for kong. The manual page and the shell
// completions are generated from it too.
type cli struct {
	Config    string `help:"Configuration file." default:"${config}" placeholder:"FILE"`
	Output    string `help:"Output format: text or json." enum:"text,json" default:"text"`
	LogLevel  string `help:"Minimum log level: debug, info, warn or error." enum:"debug,info,warn,error" default:"info"`
	LogFormat string `help:"Log format on standard error: text, json, journal, or auto, which is journal under systemd and text otherwise." enum:"auto,text,json,journal" default:"auto"`

	Join      joinCommand      `cmd:"" help:"Join a fleet, with the command that an operator gives you."`
	Renew     renewCommand     `cmd:"" help:"Renew certificates now, install them, restart services and check what they present."`
	Run       runCommand       `cmd:"" help:"Renew certificates whenever they are due, until stopped."`
	Status    statusCommand    `cmd:"" help:"Show installed certificates, their expiry, and the last and next renewal."`
	Doctor    doctorCommand    `cmd:"" help:"Find problems that prevent renewals, and show how to fix them."`
	Verify    verifyCommand    `cmd:"" help:"Check that every service presents its installed certificate."`
	Report    reportCommand    `cmd:"" help:"Tell OpenBao now what this host serves. omen-agent run does so after each change."`
	Secrets   secretsCommand   `cmd:"" help:"Fetch the secrets of this host from OpenBao now."`
	Unseal    unsealCommand    `cmd:"" help:"Unseal keys for the services. Runs at boot, without a network."`
	Announce  announceCommand  `cmd:"" help:"Announce PCR values of a planned change, so that keys can also be unsealed after it."`
	Rollback  rollbackCommand  `cmd:"" help:"Restore the previous certificates, restart services and check what they present."`
	Uninstall uninstallCommand `cmd:"" help:"Restore this host to its state before the first installation."`
	Forget    forgetCommand    `cmd:"" help:"Remove the attestation key from the TPM, and the state folder. Run uninstall first."`
	Login     loginCommand     `cmd:"" help:"Log in once, to show the name of this host in OpenBao or to get a token for another program."`
	Programs  programsCommand  `cmd:"" help:"List the programs that this host knows, or print the data file of one."`
	Identity  identityCommand  `cmd:"" help:"Show the TPM ID, which an operator needs to enrol this host."`
	Conf      configCommand    `cmd:"" name:"config" help:"Check the configuration."`
	Version   versionCommand   `cmd:"" help:"Show the version."`

	SetEK      setEKCommand             `cmd:"" hidden:"" name:"set-ek-certificate" help:"Set ek_certificate for a TPM that stores no certificate. The operator's tool runs this over SSH."`
	Reload     reloadCommand            `cmd:"" hidden:"" help:"Have omen-agent run reload its configuration. For ExecReload= of its unit."`
	Continue   continueCommand          `cmd:"" hidden:"" name:"continue-join" help:"Go on with a join that waits for approval. For omen-agent-join.service."`
	Detach     detachCommand            `cmd:"" hidden:"" help:"Put sealed keys into files, so that services start without omen-agent. For the removal of its package."`
	Redis      reloadRedisCommand       `cmd:"" hidden:"" name:"reload-redis" help:"Make Redis load its certificate again. The reload command of profile redis."`
	Registrar  awaitRegistrarCommand    `cmd:"" hidden:"" name:"await-registrar" help:"Wait for Keylime's registrar. For ExecStartPre= of the push agent's unit."`
	Manual     clidoc.ManPageCommand    `cmd:"" hidden:"" help:"Print the manual page."`
	Completion clidoc.CompletionCommand `cmd:"" hidden:"" help:"Print the completion for a shell."`
}

// invocation holds the context, global flags and output streams that kong passes to every command.
type invocation struct {
	ctx        context.Context
	cli        *cli
	stdout     io.Writer
	log        *slog.Logger
	statusLine *statusLine // wraps standard error; nil if that is not a terminal
}

func (c *cli) newInvocation(ctx context.Context, stdout, stderr io.Writer) *invocation {
	inv := &invocation{cli: c, stdout: stdout}
	if isTerminal(stderr) {
		inv.statusLine = &statusLine{out: stderr}
		stderr = inv.statusLine
	}
	inv.log = slog.New(c.newLogHandler(stderr))
	inv.ctx = service.WithProgress(ctx, daemon.NewWaitLogger(inv.log))
	return inv
}

// newAgent loads the configuration and returns an agent for it.
func (inv *invocation) newAgent() (*agent.Agent, error) {
	c, err := config.Load(inv.cli.Config)
	if err != nil {
		return nil, err
	}
	a, err := agent.New(c, inv.log)
	if err != nil {
		return nil, err
	}
	a.Hint = hintFor
	a.Version = version
	return a, nil
}

var logLevels = map[string]slog.Level{"debug": slog.LevelDebug, "info": slog.LevelInfo, "warn": slog.LevelWarn, "error": slog.LevelError}

// newLogHandler returns the log handler that --log-format selects. The format "auto" logs to the
// systemd journal if standard error is connected to the journal.
func (c *cli) newLogHandler(stderr io.Writer) slog.Handler {
	options := &slog.HandlerOptions{Level: logLevels[c.LogLevel]}
	switch {
	case c.LogFormat == "json":
		return slog.NewJSONHandler(stderr, options)
	case c.LogFormat == "journal", c.LogFormat == "auto" && stderr == os.Stderr && journald.Connected():
		return journald.New(options.Level, slog.NewTextHandler(stderr, options))
	}
	return slog.NewTextHandler(stderr, options)
}

type statusCommand struct{}

// Run prints the status of this host's certificates and renewals.
func (*statusCommand) Run(inv *invocation, a *agent.Agent) error {
	status, err := a.Health(inv.ctx)
	if err != nil {
		return err
	}
	status.Warnings = append(status.Warnings, a.ConflictingJobs(inv.ctx)...)
	if warning := doctor.AutoRenewalAlarm(inv.ctx, a.ConflictSearch()); warning != nil {
		status.AddAlarm(*warning)
	}
	return printResult(inv, status, func(w io.Writer, s *agent.Status) {
		printStatus(columnWriter{w: w, color: supportsColor(inv.stdout)}, s, time.Now())
	})
}

type verifyCommand struct{}

// Run probes the services for the certificates that they present. It always prints the findings,
// and returns an error if any check failed.
func (*verifyCommand) Run(inv *invocation, a *agent.Agent) error {
	findings, verifyErr := a.State().Verify(inv.ctx)
	if err := showFindings(inv, findings); err != nil {
		return err
	}
	return verifyErr
}

type identityCommand struct {
	Bank   string `help:"PCR bank: sha256 or sha384." enum:"sha256,sha384" default:"sha256"`
	PCRs   []int  `name:"pcrs" help:"PCRs to show and to include in the digest." default:"0,1,2,3,4,5,6,7" placeholder:"N,..."`
	Device string `help:"TPM to use instead of the one in agent.toml: a device, unix:PATH or tcp:HOST:PORT." placeholder:"DEV"`
}

// Run prints the TPM's identity and PCR values. It uses only the [tpm] table of agent.toml, and
// also works without that file.
func (i *identityCommand) Run(inv *invocation) error {
	c, err := config.LoadTPM(inv.cli.Config)
	if err != nil {
		return err
	}
	if i.Device != "" {
		c.Device = i.Device
	}
	identity, err := agent.Identify(inv.ctx, c, attest.Selection{Bank: i.Bank, PCRs: i.PCRs})
	if err != nil {
		return err
	}
	return printResult(inv, identity, printIdentity)
}

type configCommand struct {
	Check configCheckCommand `cmd:"" help:"Check the configuration, and report errors with file, line and remedy."`
}

type configCheckCommand struct{}

// Run validates the configuration and prints warnings. It changes nothing.
func (*configCheckCommand) Run(inv *invocation, a *agent.Agent) error {
	c := a.Config()
	termsafe.Fprintf(inv.stdout, "%s: ok, %d certificates\n", inv.cli.Config, len(c.Certificates))
	warnings := a.Warnings()
	eventLogErr := agent.CheckEventLog(c.TPM)
	unitsErr := agent.CheckUnits(inv.ctx, c)
	for _, err := range []error{eventLogErr, unitsErr} {
		if err != nil {
			warnings = append(warnings, fmt.Sprintf("omen-agent renew will fail here: %v; %s", err, hintFor(err)))
		}
	}
	for _, warningText := range warnings {
		termsafe.Fprintf(inv.stdout, "remark: %s\n", warningText)
	}
	return nil
}

type versionCommand struct{}

// Run prints the version.
func (*versionCommand) Run(inv *invocation) error {
	return printResult(inv, map[string]string{"version": version}, func(w io.Writer, _ map[string]string) {
		termsafe.Fprintf(w, "omen-agent %s\n", version)
	})
}
