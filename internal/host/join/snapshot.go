// SPDX-License-Identifier: Apache-2.0

package join

import (
	"context"
	"slices"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/settings"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/util/lists"
)

// A snapshot holds the data that is needed to roll back a join, and to check the result. The backup of
// agent.toml is stored separately, on disk.
type snapshot struct {
	sets    []install.Set // certificate sets installed before the join
	units   []string      // see [change.units]
	running []string      // which of those units were running

	// Only an update has the other fields.
	caFiles       map[string]string // previous contents of the CA files, keyed by file name
	addedFiles    []string          // CA files that only the new document has
	record        settings.Record
	interimRecord settings.Record
	agent         *agent.Agent      // for the previous agent.toml; nil if that is invalid
	checkpoint    *agent.Checkpoint // nil if agent is nil
	certificates  []agent.Certificate
	vacates       bool // whether the update deletes files before it replaces agent.toml
}

func takeSnapshot(ctx context.Context, units []string) (s *snapshot, err error) {
	s = &snapshot{units: units}
	if s.sets, err = new(install.Installer).Sets(); err != nil {
		return nil, err
	}
	s.running, err = service.ActiveUnits(ctx, units)
	return s, err
}

// prepareUpdate removes the work files of earlier joins, and takes the snapshot for an update. If
// the plan has no document, prepareUpdate sets it to the document that the host joined with.
func (j *Join) prepareUpdate(ctx context.Context, h *hostState, p *plan) (*snapshot, error) {
	document, err := joindoc.Parse(h.document)
	if err != nil {
		return nil, err
	}
	if p.document == nil {
		p.document = document
	}
	current, _ := j.loadAgent() // nil if agent.toml is invalid; the update may repair that
	if current != nil && h.hasUnfinishedJoin {
		if err := j.finishRemovals(ctx, h, current.Config(), p.config); err != nil {
			j.Log.Warn("cannot finish the removals of an earlier join", "error", err)
		}
	}
	s, err := takeSnapshot(ctx, p.units)
	if err != nil {
		return nil, err
	}
	s.agent = current
	s.interimRecord = p.interimRecord
	s.vacates = len(p.vacate) > 0
	if s.record, err = config.ReadApplied(h.configPath()); err != nil {
		return nil, err
	}
	if s.caFiles, err = h.caFilesFor(&plan{document: document, rawDocument: h.document}); err != nil {
		return nil, err
	}
	for name := range documentCAFiles(p.document) {
		if _, ok := s.caFiles[name]; !ok {
			s.addedFiles = append(s.addedFiles, name)
		}
	}
	if current != nil {
		s.certificates = current.State().Certificates
		if s.checkpoint, err = current.Checkpoint(); err != nil {
			return nil, err
		}
	}
	if err := h.dir.preserveBackup(); err != nil {
		return nil, err
	}
	return s, h.dir.inJoinDir(removeWorkFiles)
}

// startedUnits returns the units that are known to have started since the snapshot, keyed by certificate.
func (s *snapshot) startedUnits(ctx context.Context, c *config.Config) map[string]string {
	running, _ := service.ActiveUnits(ctx, s.units)
	started := map[string]string{}
	for _, cert := range c.Certificates {
		if unit := agent.UnitOf(&cert); slices.Contains(lists.Subtract(running, s.running...), unit) {
			started[cert.Name] = unit
		}
	}
	return started
}

func (s *snapshot) differences(ctx context.Context) (differences []string) {
	sets, err := new(install.Installer).Sets()
	if err != nil {
		return []string{"the installed certificates cannot be listed: " + err.Error()}
	}
	for _, set := range sets {
		if !slices.Contains(s.sets, set) {
			differences = append(differences, "the new certificates in "+set.Folder+" stay installed and are not renewed")
		}
	}
	if s.checkpoint != nil {
		differences = append(differences, s.checkpoint.Differences()...)
	}
	running, err := service.ActiveUnits(ctx, s.units)
	if err != nil {
		return append(differences, "the state of the services is unknown: "+err.Error())
	}
	for _, unit := range lists.Subtract(s.running, running...) {
		differences = append(differences, unit+" is no longer running")
	}
	for _, unit := range lists.Subtract(running, s.running...) {
		differences = append(differences, unit+" was started")
	}
	return differences
}
