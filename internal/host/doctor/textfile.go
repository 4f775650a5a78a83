// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/install/service"
	"funlab.casa/omen/install/unitfile"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/termsafe"
)

func checkTextfile(ctx context.Context, p *exam) []Result {
	file := p.config.Metrics.Textfile
	if file == "" {
		return notApplicable("[metrics] names no textfile")
	}
	folder := path.Dir(file)
	dir, err := safefs.OpenPlain(p.under(folder))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return warning(folder, "install prometheus-node-exporter, or "+termsafe.Command("mkdir", "-p", folder), "the folder does not exist: no metrics are written")
	case errors.Is(err, unix.ELOOP) || errors.Is(err, unix.ENOTDIR):
		return warning(folder, "set textfile to a path without symbolic links (realpath "+folder+"), then "+afterChange, "omen-agent does not follow the symbolic link in this path: no metrics are written")
	case err != nil:
		return p.failed(folder, err)
	}
	defer dir.Close()
	if err := unix.Faccessat(dir.FD(), ".", unix.W_OK, unix.AT_EACCESS); err != nil && os.Geteuid() == 0 {
		return warning(folder, "mount it read-write", "cannot write there: %v", err)
	}
	return or(p.stale(ctx, file), p.read(file))
}

// fresh is how old the file is at most while omen-agent run runs, which writes it every
// ten minutes.
const fresh = 30 * time.Minute

// stale warns if the metrics file is older than half an hour, or missing while the agent runs.
func (p *exam) stale(ctx context.Context, file string) []Result {
	const look = "journalctl -u " + unitfile.Agent + " -g 'cannot write the metrics file' shows why; after a change of [metrics]: " + afterChange
	info, err := os.Lstat(p.under(file))
	own := p.own(ctx)
	switch {
	case errors.Is(err, fs.ErrNotExist) && own.agent != nil && own.agent.Active == "active":
		return warning(file, look, "the file does not exist, although %s runs", unitfile.Agent)
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return unreadable(file, err)
	case time.Since(info.ModTime()) > fresh:
		return warning(file, look, "written last %s: omen-agent run is not running, or cannot write it", info.ModTime().Format(time.RFC3339))
	}
	return nil
}

// exporter is a node_exporter that runs here.
type exporter struct {
	pid      string
	uid, gid int
	folders  []string // that its textfile collector reads
}

// The programs by their names, and what Debian's reads where no flag says it; upstream's
// reads nothing then.
const (
	upstreamExporter = "node_exporter"
	debianExporter   = "prometheus-node-exporter"
	debianFolder     = "/var/lib/prometheus/node-exporter"
)

// exporters finds the running node_exporters by their command lines. One in a container with its own
// process IDs reads other folders than this host's paths name.
func exporters() []exporter {
	lines, _ := filepath.Glob("/proc/[0-9]*/cmdline") // the pattern is valid
	var found []exporter
	for _, line := range lines {
		text, err := safefs.ReadFile(line, 1<<16)
		var stat unix.Stat_t
		if err != nil || unix.Stat(path.Dir(line), &stat) != nil {
			continue
		}
		words := strings.Split(string(bytes.TrimRight(text, "\x00")), "\x00")
		if name := path.Base(words[0]); name != upstreamExporter && name != debianExporter || inContainer(path.Dir(line)) {
			continue
		}
		found = append(found, exporter{path.Base(path.Dir(line)), int(stat.Uid), int(stat.Gid), collected(words)})
	}
	return found
}

// inContainer reports whether a process has more IDs than this one: one for each PID namespace.
func inContainer(process string) bool {
	depth := func(process string) int {
		status, _ := safefs.ReadFile(process+"/status", 1<<16) // one that has ended has no IDs
		_, ids, _ := strings.Cut(string(status), "\nNSpid:")
		ids, _, _ = strings.Cut(ids, "\n")
		return len(strings.Fields(ids))
	}
	return depth(process) > depth("/proc/self")
}

// collected are the folders that a command line of node_exporter has it read.
func collected(words []string) []string {
	const flag = "--collector.textfile.directory"
	var folders []string
	arguments := words[1:]
	for i, word := range arguments {
		word = "--" + strings.TrimLeft(word, "-")
		switch value, found := strings.CutPrefix(word, flag+"="); {
		case word == "--no-collector.textfile":
			return nil
		case found:
			folders = append(folders, path.Clean(value))
		case word == flag && i+1 < len(arguments):
			folders = append(folders, path.Clean(arguments[i+1]))
		}
	}
	if folders == nil && path.Base(words[0]) == debianExporter {
		return []string{debianFolder}
	}
	return folders
}

// read checks that a running node_exporter reads the file.
func (p *exam) read(file string) []Result {
	folder := path.Dir(file)
	all := exporters()
	if len(all) == 0 {
		return ok(file, "writable; no node_exporter runs here")
	}
	var elsewhere []string
	for _, e := range all {
		if !slices.Contains(e.folders, folder) && !slices.Contains(e.folders, p.under(folder)) {
			elsewhere = append(elsewhere, e.folders...)
			continue
		}
		if err := p.readAs(e, file); err != nil {
			return warning(file, "let all users list "+folder+" and enter the folders above it", "node_exporter cannot read it: %v", err)
		}
		return ok(file, "node_exporter (process %s) reads it", e.pid)
	}
	if len(elsewhere) == 0 {
		return warning(file, "start node_exporter with --collector.textfile.directory="+folder, "node_exporter (process %s) reads no text files", all[0].pid)
	}
	return warning(file, "set textfile in [metrics] to a file there, or start node_exporter with --collector.textfile.directory="+folder,
		"node_exporter (process %s) reads %s", all[0].pid, strings.Join(elsewhere, ", "))
}

// readAs reads the file as the exporter's user, if we are root; one that is not there yet
// is no fault.
func (p *exam) readAs(e exporter, file string) error {
	const maxFigures = 1 << 20
	if os.Geteuid() != 0 {
		return nil
	}
	_, err := service.ReadAs(p.under("/"), p.accounts().ByUID(e.uid, e.gid), file, maxFigures)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
