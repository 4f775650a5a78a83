// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/doctor"
	"funlab.casa/omen/internal/host/join"
	"funlab.casa/omen/internal/host/systemtrust"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/loginkey"
	"funlab.casa/omen/internal/shared/observed"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/shared/settings"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/output"
	"funlab.casa/omen/internal/util/termsafe"
)

type joinCommand struct {
	URL    string   `arg:"" name:"url" help:"Address of OpenBao, such as https://bao.example.test:8200."`
	Hash   string   `arg:"" name:"hash" help:"SHA-256 of the join document, which lists OpenBao's addresses and CAs."`
	Word   []string `arg:"" optional:"" name:"profile" help:"Profiles of the services on this host, such as nginx. You can also pass trust, secret:NAME, quarantine, keylime-push-agent or keylime:KEY=VALUE. Prefix one of these with no- to turn it off."`
	NoWait bool     `help:"Exit with code 9 instead of waiting for an operator to approve the host or to record its login key. With systemd, omen-agent-join.service then waits and finishes the join."`
	Device string   `help:"TPM to use instead of /dev/tpmrm0: a device, unix:PATH or tcp:HOST:PORT." placeholder:"DEV"`

	Settings    string   `placeholder:"FILE" help:"Merge this file from \"omen settings\" into agent.toml. Use - for standard input."`
	Prune       bool     `help:"With --settings, remove the settings that only an earlier file had."`
	Remove      []string `placeholder:"PROFILE" help:"Remove this service's certificate and settings, unless the service is running. Can be repeated."`
	Renew       []string `placeholder:"CERTIFICATE" help:"Also renew this certificate, as part of the change that is rolled back on failure. Can be repeated."`
	Force       bool     `help:"Overwrite settings that were edited by hand, allow a move to another fleet, and remove a certificate whose service runs but does not present it."`
	KeepStopped bool     `help:"On a host that has joined, do not start a stopped omen-agent.service."`

	TrustRoot []joindoc.Fingerprint `placeholder:"SHA256" help:"Trust this retired root or listener CA again, for example after OpenBao was restored from a snapshot."`
}

// Run joins this host to the fleet.
func (c *joinCommand) Run(inv *invocation) error {
	command, err := join.ParseCommand(c.URL, c.Hash, c.Word)
	if err != nil {
		return usageError(err)
	}
	joiner := inv.newJoin()
	joiner.Command = command
	if joiner.Customization, err = c.customization(); err != nil {
		return usageError(err)
	}
	joiner.KeepStopped = c.KeepStopped
	joiner.Device = c.Device
	joiner.Wait = !c.NoWait
	if os.Getenv(loginkey.NoWaitVariable) != "" {
		joiner.OnUnrecordedKey = nil
	}
	joiner.TrustRoots = joindoc.Digests(c.TrustRoot)
	return inv.showJoinResult(joiner.Start(inv.ctx))
}

// Validate implements kong's hook for checking a command line.
func (c *joinCommand) Validate() error {
	if c.Hash != "" && len(c.Word)+len(c.Remove) == 0 && c.Settings == "" {
		return errors.New(`expected "<profile> ..."`)
	}
	for _, name := range c.Remove {
		if _, valid := program.Find(name); !valid || slices.Contains(c.Word, name) {
			return fmt.Errorf("--remove %q must name a profile that the command does not list", name)
		}
	}
	return nil
}

func (c *joinCommand) customization() (custom join.Customization, err error) {
	custom = join.Customization{Prune: c.Prune, Remove: c.Remove, Renew: c.Renew, Force: c.Force}
	var text []byte
	switch c.Settings {
	case "":
		return custom, nil
	case "-":
		text, err = io.ReadAll(io.LimitReader(os.Stdin, settings.MaxSize+1))
	default:
		text, err = config.ReadTrustedFile(c.Settings)
	}
	if err == nil && len(text) > settings.MaxSize {
		err = fmt.Errorf("the settings are longer than %d bytes", settings.MaxSize)
	}
	if err == nil {
		custom.Settings, err = settings.Parse(string(config.NormalizeText(text)))
	}
	if err != nil {
		return custom, errhint.Errorf(`create the file with "omen settings HOST", and make it writable only by root`, "--settings: %w", err)
	}
	return custom, nil
}

type continueCommand struct{}

// Run resumes a join that was started with --no-wait.
func (*continueCommand) Run(inv *invocation) error {
	return inv.showJoinResult(inv.newJoin().Continue(inv.ctx))
}

func (inv *invocation) newJoin() *join.Join {
	return &join.Join{
		ConfigPath: inv.cli.Config, Version: version, OnPendingApproval: inv.showApprovalCode, WatchProgress: inv.startProgress, Log: inv.log,
		OnUnrecordedKey: inv.showUnrecordedKey, LocalChecks: doctor.Doctor{ConfigPath: inv.cli.Config, Hint: hintFor}.JoinAlarms,
	}
}

// showJoinResult prints the result of a successful join, or returns err. If the join conflicts with
// the existing agent.toml, it first prints the diff.
func (inv *invocation) showJoinResult(result *join.Result, err error) error {
	if manualConfigErr, ok := errors.AsType[*join.ManualConfigError](err); ok {
		termsafe.Fprintf(inv.stdout, "%s", termsafe.Lines(manualConfigErr.Diff, ""))
	}
	if err != nil {
		return err
	}
	return printResult(inv, result, printJoinResult)
}

// pendingApproval is the JSON output for a host that is waiting for an operator's approval.
type pendingApproval struct {
	Code string `json:"code"`
}

// showApprovalCode prints the approval code. With JSON output, a command that waits for the
// approval logs the code instead, so that standard output remains a single JSON document.
func (inv *invocation) showApprovalCode(code attest.Code, willWait bool) error {
	if willWait && inv.cli.Output == "json" {
		inv.log.Info("an operator has to approve this host", "code", code.String())
		return nil
	}
	err := printResult(inv, pendingApproval{code.String()}, func(w io.Writer, h pendingApproval) {
		termsafe.Fprintf(w, "code %s        waiting for an operator to approve this host\n", h.Code)
	})
	if out, ok := inv.stdout.(*output.Writer); ok && willWait && out.Err() != nil {
		return errors.New("cannot show the code that an operator needs to approve this host")
	}
	return err
}

// unrecordedKey is the JSON output for a host that is waiting for an operator to record its login key.
type unrecordedKey struct {
	LoginKey loginkey.Public `json:"login_key"`
}

// showUnrecordedKey is like showApprovalCode. A command that does not wait prints the hint with its error.
func (inv *invocation) showUnrecordedKey(key loginkey.Public, hint string, willWait bool) error {
	if willWait && inv.cli.Output == "json" {
		inv.log.Info("an operator has to record this host's login key", "login_key", key, "remedy", hint)
		return nil
	}
	return printResult(inv, unrecordedKey{key}, func(w io.Writer, _ unrecordedKey) {
		termsafe.Fprintf(w, "login key %s        waiting for an operator to record this key\n", key)
		if willWait {
			termsafe.Fprintf(w, "hint: %s\n", hint)
		}
	})
}

func printJoinResult(w io.Writer, result *join.Result) {
	if result.AlreadyJoined {
		termsafe.Fprintf(w, "this host has already joined\n")
	}
	for _, c := range result.Certificates {
		if !slices.ContainsFunc(result.Unverified, func(d install.UnverifiedCertificate) bool { return d.Certificate == c.Name }) {
			termsafe.Fprintf(w, "%s\t%s %s, expires %s\n", c.Name, c.CommonName, usageLabel(c.Name, result.Observed[c.Name]), formatTime(c.NotAfter))
		}
	}
	for _, root := range result.SystemRoots {
		termsafe.Fprintf(w, "%s\t%s is in the system trust store\n", program.Trust, root.Name)
	}
	if len(result.SystemRoots) > 0 {
		termsafe.Fprintf(w, "\tnote: %s\n", program.TrustVisibilityNote)
	}
	if slices.ContainsFunc(result.SystemRoots, func(root systemtrust.Root) bool { return len(root.Domains) > 0 }) {
		termsafe.Fprintf(w, "\tnote: %s\n", program.NameConstraintsNote)
	}
	for _, s := range result.Secrets {
		termsafe.Fprintf(w, "%s\t%s\n", program.SecretPrefix+s.Name, formatSecret(s))
	}
	printUnverified(w, result.Unverified)
	for _, name := range slices.Sorted(maps.Keys(result.Kept)) {
		termsafe.Fprintf(w, "%s\twas not removed: %s\n", name, result.Kept[name])
	}
	for _, name := range slices.Sorted(maps.Keys(result.Deleted)) {
		termsafe.Fprintf(w, "%s\t%s\n", name, result.Deleted[name])
	}
	for _, unit := range slices.Compact(slices.Sorted(maps.Values(result.Started))) {
		termsafe.Fprintf(w, "started %s, which was stopped\n", unit)
	}
	if result.RenewalUnit == "" {
		termsafe.Fprintf(w, "systemd is not running, so nothing renews the certificates yet. At each boot, run \"omen-agent unseal\" before the services start, then start \"omen-agent run\"\n")
		return
	}
	termsafe.Fprintf(w, "%s renews the certificates from now on\n", result.RenewalUnit)
}

// usageLabel describes the state of the named certificate. A push agent has only a root CA.
func usageLabel(name string, state observed.State) string {
	if name == program.PushAgentName && state == observed.Installed {
		return "trusted"
	}
	return state.Label()
}
