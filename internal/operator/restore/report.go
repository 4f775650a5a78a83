// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"fmt"
	"time"

	"funlab.casa/omen/internal/operator/backup"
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
		r.Operator.Say("WARNING: a host that was quarantined or removed since the backup can log in again.")
	}
	if r.IsInPlace {
		r.warnInPlace()
		return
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

func (r *Restore) warnInPlace() {
	r.Operator.Say(`WARNING: Omen's hosts keep the secrets that you have stored since the backup, but OpenBao's other clients lose them. ` +
		`See "Before a restore, save newer secrets" in /usr/share/doc/omen/docs/reference/restore.md`)
	config, _ := r.ReadServerConfig() // checkInPlace has read it
	if !hasStorage(r.Path(config.DataDir)) {
		r.Operator.Say("WARNING: %s has no storage. If its disk is only not mounted, mount that instead.", config.DataDir)
		return
	}
	r.Operator.Say("The restore stops OpenBao, and moves the present storage in %s aside.", config.DataDir)
}
