// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"os"
	"strings"
	"time"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/backupstate"
	"funlab.casa/omen/internal/util/termsafe"
)

// Finish prints the next steps and what the restore has done, and ends it. It calls connect only on a machine with
// OpenBao.
func Finish(m backup.Machine, connect func() *openbao.Client, operator Operator) error {
	p, err := requireProgress(m)
	if err != nil {
		return err
	}
	silent, err := p.findSilentHosts(connect)
	if err != nil {
		return err
	}
	operator.Say("Restored the backup, which is %s.", describeAge(p.Manifest, time.Now()))
	operator.Say("")
	operator.Say("Next steps:")
	for i, step := range p.nextSteps(backupstate.HasFailedTest(m.Path("/"))) {
		operator.Say("%d. %s", i+1, step)
	}
	operator.Say("")
	for _, note := range p.Notes {
		operator.Say("%s", note)
	}
	if len(silent) > 0 {
		operator.Say("These hosts have not reported since the restore, so their health is unknown: %s", strings.Join(silent, ", "))
	}
	// The decrypted files go first, because no later run would delete them once the progress file is gone.
	if err := os.RemoveAll(m.Path(filesArchive)); err != nil {
		return err
	}
	return os.RemoveAll(m.Path(stateDir))
}

func (p *progress) findSilentHosts(connect func() *openbao.Client) (silent []string, err error) {
	if p.Manifest.OpenBao == nil {
		return nil, nil
	}
	bao := connect()
	for _, namespace := range p.Namespaces {
		for _, host := range bao.WithNamespace(namespace).FindMounts().Hosts() {
			if host.Report == nil || !host.Report.At.After(p.Started) {
				silent = append(silent, host.Name)
			}
		}
	}
	return silent, bao.Err()
}

func (p *progress) nextSteps(hasFailedTest bool) (steps []string) {
	add := func(isNeeded bool, step string) {
		if isNeeded {
			steps = append(steps, step)
		}
	}
	hasOpenBao := p.Manifest.OpenBao != nil
	isNewMachine := !p.IsInPlace
	isPlain := p.Manifest.KeyID == ""
	add(hasOpenBao || p.Manifest.Keylime != nil, `Repeat the changes since the backup, above all quarantines and removals. See "Repeat later changes" in /usr/share/doc/omen/docs/reference/restore.md`)
	add(isNewMachine, "Make the lost machine's DNS names lead to this machine. No backup has SSH keys, so restore SSH access to and from it.")
	add(isNewMachine && isPlain, "If the lost machine ran Keylime's servers, install them with: omen-setup keylime-servers")
	add(isNewMachine && isPlain, `If the listener has a new certificate, publish it with "omen init".`)
	for _, file := range p.FleetFiles {
		add(true, "Run: "+termsafe.Command("omen", "apply", "--wait", "10m", "--file", file))
	}
	add(len(p.FleetFiles) == 0, `Run "omen apply --wait 10m" with your fleet file.`)
	add(hasFailedTest, `Correct the failed tests above, and run "omen-setup protect". Until that passes, "omen status" has a finding.`)
	add(isNewMachine && hasOpenBao, `Auto-unseal needs this machine's TPM. To turn it on, run "omen auto-unseal".`)
	add(p.IsAutoUnsealStale, `Auto-unseal no longer fits: it has not unsealed the restored storage, and "journalctl -u omen-auto-unseal" says why. Run "omen auto-unseal" again.`)
	return steps
}
