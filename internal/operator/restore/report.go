// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"fmt"
	"os"
	"strings"
	"time"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
)

// note adds a sentence to the summary, unless an earlier run has.
func (p *progress) note(format string, args ...any) {
	p.Notes = lists.Union(p.Notes, fmt.Sprintf(format, args...))
}

func (r *Restore) note(format string, args ...any) { r.progress.note(format, args...) }

func describeAge(m backup.Manifest, now time.Time) string {
	age := now.Sub(m.Time)
	text := termsafe.Count(int(age.Minutes()), "minute")
	if age >= 48*time.Hour {
		text = termsafe.Count(int(age.Hours()/24), "day")
	} else if age >= 2*time.Hour {
		text = termsafe.Count(int(age.Hours()), "hour")
	}
	return fmt.Sprintf("from %s, and %s old", termsafe.Time(m.Time), text)
}

// describe says how old a verified backup is, and what it lacks.
func (r *Restore) describe(b *backup.Backup, now time.Time) {
	if b.ArchivePath == "" {
		r.Operator.Say("The snapshot is %s.", describeAge(b.Manifest, now))
		r.Operator.Say("A plain snapshot lacks OpenBao's configuration, the listener's certificate and key, the fleet file, " +
			"the alert and copy programs, and Keylime's databases and settings.")
		return
	}
	r.Operator.Say("The backup of %s decrypts. It is %s.", b.Manifest.Machine, describeAge(b.Manifest, now))
	for _, part := range b.Manifest.Failed {
		r.Operator.Say("WARNING: it lacks %s, which its job could not save.", part)
	}
	for _, part := range b.Manifest.LeftOut {
		r.Operator.Say("It lacks %s.", part)
	}
}

// warn says what the confirmation allows.
func (r *Restore) warn(now time.Time) {
	manifest := r.Backup.Manifest
	r.describe(r.Backup, now)
	if manifest.OpenBao != nil {
		r.Operator.Say("WARNING: once OpenBao runs, hosts delete each secret that you have created since the backup. " +
			"To keep those, first copy /run/omen-agent/secrets from the hosts.")
		r.Operator.Say("WARNING: a host that you have quarantined or removed since the backup can log in again.")
	}
	if manifest.Keylime != nil {
		r.Operator.Say("WARNING: a host fails attestation if it runs a program that you have added to its runtime policy since the backup.")
	}
	switch {
	case manifest.Host != "":
		r.Operator.Say("The host %s gets this machine's TPM, and its old TPM is banned.", manifest.Host)
	case r.Backup.ArchivePath == "":
		r.Operator.Say("If the fleet has a host called %s, it gets this machine's TPM, and its old TPM is banned.", r.Name)
	}
}

// Finish prints what the restore has done and undone, and ends it.
func Finish(m backup.Machine, bao *openbao.Client, operator Operator) error {
	p, err := requireProgress(m)
	if err != nil {
		return err
	}
	var silent []string
	for _, namespace := range p.Namespaces {
		for _, host := range bao.WithNamespace(namespace).FindMounts().Hosts() {
			if host.Report == nil || !host.Report.At.After(p.Started) {
				silent = append(silent, host.Name)
			}
		}
	}
	if err := bao.Err(); err != nil {
		return err
	}
	operator.Say("Restored the backup, which is %s.", describeAge(p.Manifest, time.Now()))
	for _, sentence := range undone(p.Manifest) {
		operator.Say("%s", sentence)
	}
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

func undone(m backup.Manifest) (sentences []string) {
	if m.OpenBao != nil {
		sentences = append(sentences,
			"The restore has undone OpenBao's later changes: new hosts, secrets and logins, quarantines, removals, revocations, policies, CA rotations, and the keys of other machines' backups. "+
				`See "Repeat later changes" in /usr/share/doc/omen/docs/outages.md`,
			`Auto-unseal is off, because it needs the old machine's TPM. To turn it on, run "omen auto-unseal".`)
	}
	if m.Keylime != nil {
		sentences = append(sentences, "The restore has undone later changes to Keylime's runtime policies and registrations.")
	}
	return sentences
}
