// SPDX-License-Identifier: Apache-2.0

package join

import (
	"encoding/json"
	"os"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/internal/shared/observed"
	"funlab.casa/omen/internal/util/safefs"
)

// successionsPath lists the successors that have not been seen in use. Only the join in which a certificate
// gains a name can tell that it is a successor, but a later join may prune the predecessor.
const successionsPath = install.DefaultStateDir + "/state/takeovers"

const successionsVersion = 1

type successionsFile struct {
	Version int          `json:"version"`
	Pending []succession `json:"pending"`
}

// A succession is the stored form of a [takeover]. It has nothing to do with CA rotations.
type succession struct {
	Predecessor string `json:"predecessor"`
	Successor   string `json:"successor"`
}

func (s takeover) names() succession { return succession{s.predecessor.Name, s.successor.Name} }

// isUnknown reports whether the file is corrupt, or has another version's format.
func (f successionsFile) isUnknown() bool { return f.Version != successionsVersion }

func readSuccessions() (successionsFile, error) {
	file := successionsFile{Version: successionsVersion} // a missing file lists nothing
	err := statedir.ReadJSON(successionsPath, &file)
	if statedir.IsUnreadable(err) {
		return successionsFile{}, err
	}
	if err != nil {
		file = successionsFile{}
	}
	return file, nil
}

func saveSuccessions(takeovers []takeover) error {
	file := successionsFile{Version: successionsVersion}
	for _, s := range takeovers {
		if s.successor.Observed != observed.InUse { // a service without a probe may yet exit
			file.Pending = append(file.Pending, s.names())
		}
	}
	if len(file.Pending) == 0 {
		return safefs.IgnoreNotExist(os.Remove(successionsPath))
	}
	text, err := json.Marshal(file)
	if err != nil {
		return err
	}
	return safefs.WriteFileSynced(successionsPath, text, 0o600)
}
