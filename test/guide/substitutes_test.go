// SPDX-License-Identifier: Apache-2.0

package guide

import (
	"context"
	"crypto/x509"
	"fmt"
	"regexp"
	"strings"
	"time"

	"funlab.casa/omen/internal/testutil/listenerca"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

// A substitute emulates a documented command that cannot run unchanged in the test network.
type substitute struct {
	pattern *regexp.Regexp
	run     func(*runner, *terminal, []string) (result, error)
}

// substitutes lists all emulated commands. The hosts have no systemd, so the substitutes for
// systemctl change files and processes directly. test/systemd runs the commands for the legacy
// timer with a real systemd.
var substitutes = []substitute{
	{regexp.MustCompile(`^systemctl disable --now renew-keylime-certs\.timer$`), (*runner).disableTimer},
	{regexp.MustCompile(`^systemctl enable --now renew-keylime-certs\.timer$`), (*runner).enableTimer},
	{regexp.MustCompile(`^systemctl daemon-reload$`), (*runner).noop},
	{regexp.MustCompile(`^systemctl (?:enable --now|start) omen-agent\.service$`), (*runner).startDaemon},
	{regexp.MustCompile(`^systemctl (?:disable --now|stop) omen-agent\.service$`), (*runner).stopDaemon},
	{regexp.MustCompile(`^systemctl restart omen-agent\.service$`), (*runner).restartDaemon},
	{regexp.MustCompile(`^systemctl restart openbao\.service$`), (*runner).restartOpenBao},
	{regexp.MustCompile(`^bao operator unseal$`), (*runner).unseal},
	{regexp.MustCompile(`^scp ([a-z0-9.\- ]+) root@([a-z]+)\.funlab\.casa:$`), (*runner).copyFiles},
	{regexp.MustCompile(`^\./omen init (.*)$`), (*runner).runInit},
	{regexp.MustCompile(`^\./omen ca replace$`), (*runner).confirmCAReplace},
	{regexp.MustCompile(`^\./omen apply (.*)$`), (*runner).runApply},
	{regexp.MustCompile(`^\./omen-agent identity (.*)$`), (*runner).runIdentity},
}

// runCommand runs a documented command, or its substitute if it has one.
func (r *runner) runCommand(term *terminal, line string) (result, error) {
	for _, s := range substitutes {
		if match := s.pattern.FindStringSubmatch(line); match != nil {
			return s.run(r, term, match)
		}
	}
	if strings.Contains(line, "systemctl ") {
		return result{}, fmt.Errorf("the test hosts have no systemd, and %q has no substitute", line)
	}
	return term.run(line, "")
}

// confirmCAReplace runs "omen ca replace" with --yes. The sample output in the document omits the
// plan that precedes the prompt.
func (r *runner) confirmCAReplace(term *terminal, match []string) (result, error) {
	res, err := term.run(match[0]+" --yes", "")
	if res.code == 10 { // the rotation has started but is not finished
		res.code = 0
		res.stderr = ""
	}
	return res, err
}

// disableTimer removes the symlink that enables the legacy timer.
func (r *runner) disableTimer(term *terminal, _ []string) (result, error) {
	return result{}, term.host.DisableLegacyTimer(r.ctx)
}

func (r *runner) enableTimer(term *terminal, _ []string) (result, error) {
	return result{}, term.host.EnableLegacyTimer(r.ctx)
}

// noop replaces "systemctl daemon-reload", because no systemd has loaded the units.
func (r *runner) noop(*terminal, []string) (result, error) { return result{}, nil }

const daemonLog = "/var/log/omen-agent.log"

// startDaemon starts "omen-agent run" as its unit would, and waits until the first reconcile pass
// has found the certificates valid.
func (r *runner) startDaemon(term *terminal, _ []string) (result, error) {
	r.network.WatchLog(term.host, daemonLog)
	res, err := term.run("omen-agent run >"+daemonLog+" 2>&1 & RUN=$!", "")
	if err != nil {
		return res, err
	}
	ctx, cancel := context.WithTimeout(r.ctx, 2*time.Minute)
	defer cancel()
	return res, wait.Poll(ctx, func(context.Context) error {
		text, err := term.host.ReadFile(daemonLog)
		if err == nil && !strings.Contains(string(text), `msg="certificates valid until `) {
			err = fmt.Errorf("omen-agent run logged:\n%s", text)
		}
		return err
	})
}

// stopDaemon sends SIGTERM to the daemon, which must exit with 0.
func (r *runner) stopDaemon(term *terminal, _ []string) (result, error) {
	return term.run("kill $RUN; wait $RUN", "")
}

func (r *runner) restartDaemon(term *terminal, match []string) (result, error) {
	if res, err := r.stopDaemon(term, match); err != nil || res.code != 0 {
		return res, err
	}
	return r.startDaemon(term, match)
}

// restartOpenBao restarts OpenBao and leaves it sealed.
func (r *runner) restartOpenBao(*terminal, []string) (result, error) {
	if err := r.network.Bao.Stop(); err != nil {
		return result{}, err
	}
	return result{}, r.network.Bao.StartSealed(r.ctx)
}

var firstSharePattern = regexp.MustCompile(`Unseal Progress +1/2`)

// unseal enters the next unseal share. It uses script(1), because bao reads a share only from a
// terminal.
func (r *runner) unseal(term *terminal, match []string) (result, error) {
	status, err := term.run("bao status", "")
	if err != nil {
		return status, err
	}
	shares := r.network.Bao.UnsealShares()
	isLastShare := firstSharePattern.MatchString(status.stdout)
	share := shares[0]
	if isLastShare {
		share = shares[1]
	}
	res, err := term.run("script --quiet --return --command '"+match[0]+"' /dev/null", share+"\n")
	if err == nil && isLastShare {
		err = r.network.Bao.WaitUntilReady(r.ctx)
	}
	return res, err
}

// copyFiles replaces scp. It copies files from the home directory of one host to that of another.
func (r *runner) copyFiles(term *terminal, match []string) (result, error) {
	to := r.terminals[match[2]]
	if to == nil {
		return result{}, fmt.Errorf("there is no host %q", match[2])
	}
	for name := range strings.FieldsSeq(match[1]) {
		text, err := term.host.ReadFile(homeDir + "/" + name)
		if err != nil {
			return result{}, err
		}
		if err := to.host.WriteFile(homeDir+"/"+name, text, 0o644); err != nil {
			return result{}, err
		}
	}
	return result{}, nil
}

// runInit runs "omen init" with --yes, and configures the vendor of the test network's software
// TPMs.
func (r *runner) runInit(term *terminal, match []string) (result, error) {
	for name, ca := range map[string]*x509.Certificate{"intermediates": r.network.VendorIssuer(), "roots": r.network.VendorRoot()} {
		if err := term.host.WriteFile(homeDir+"/vendor-"+name+".pem", listenerca.CertificatePEM(ca.Raw), 0o644); err != nil {
			return result{}, err
		}
	}
	res, err := term.run("./omen init --yes --virtual-roots vendor-roots.pem "+match[1], "")
	if err != nil || res.code != 0 {
		return res, err
	}
	_, err = term.run("bao write auth/tpm/config ek_intermediates=@vendor-intermediates.pem", "")
	return res, err
}

// runApply runs "omen apply" with --yes.
func (r *runner) runApply(term *terminal, match []string) (result, error) {
	return term.run("./omen apply --yes "+match[1], "")
}

// runIdentity runs "omen-agent identity" with the socket of the host's software TPM.
func (r *runner) runIdentity(term *terminal, match []string) (result, error) {
	return term.run("./omen-agent identity --device "+term.host.TPM.Device()+" "+match[1], "")
}

// adaptConfig adapts a documented agent.toml to a test host. Such a host has a software TPM and no
// firmware event log, and starts its services with commands instead of systemd.
func adaptConfig(h *testnet.Host, text string) string {
	text = strings.Replace(text, "[pki]", fmt.Sprintf("[tpm]\ndevice = %q\nevent_log = \"none\"\n\n[pki]", h.TPM.Device()), 1)
	if h.Name == testnet.Auth {
		text += `[certificate.service]
start    = ["/usr/bin/keylime_agent"]
user     = "root"
log      = "/var/log/keylime-agent.log"
pid_file = "/run/omen-agent/agent.pid"
`
	}
	return text
}
