// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"io"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/util/termsafe"
)

type rollbackCommand struct {
	Certificate string `help:"Roll back this certificate. Default: those of Keylime, or the only one." placeholder:"NAME"`
}

// Run goes back to the generation before.
func (r *rollbackCommand) Run(j *job, a *agent.Agent) error {
	end := j.progress(a)
	returned, err := a.Rollback(j.ctx, r.Certificate)
	if end(); err != nil {
		return err
	}
	return show(j, returned, returnedText)
}

func returnedText(w io.Writer, r *agent.Returned) {
	termsafe.Fprintf(w, "generation\t%d\tback from %d\n", r.Generation, r.From)
	for _, c := range r.Certificates {
		termsafe.Fprintf(w, "certificate\t%s\tserial %s\tuntil %s\n", c.Name, c.Serial, when(c.NotAfter))
	}
	termsafe.Fprintf(w, "restarted\t%s\n", list(r.Restarted))
	doubtsText(w, r.Doubts)
}

type uninstallCommand struct{}

// Run puts the host back. What was done is shown whether or not all of it
// succeeded.
func (*uninstallCommand) Run(j *job, a *agent.Agent) error {
	done, failed := a.Uninstall(j.ctx)
	if done == nil {
		return failed
	}
	return cmp.Or(show(j, done, uninstalledText), failed)
}

func uninstalledText(w io.Writer, u *install.Uninstalled) {
	termsafe.Fprintf(w, "folder\t%s\n", u.Folder)
	termsafe.Fprintf(w, "restarted\t%s\n", list(u.Restarted))
	if len(u.Stopped) > 0 {
		termsafe.Fprintf(w, "stopped\t%s\n", list(u.Stopped))
	}
	for _, warning := range u.Warnings {
		termsafe.Fprintf(w, "warning\t%s\n", warning)
	}
}
