// SPDX-License-Identifier: Apache-2.0

package tpmsim

import (
	_ "embed" // for models.tsv
	"encoding/csv"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/go-tpm/tpm2"
)

//go:embed models.tsv
var modelsTSV string

// A Model describes one firmware version of a real TPM. Values that were not measured are zero.
type Model struct {
	Name string // vendor, firmware version and active PCR banks

	RSAKey, P256Key, Signature, Decryption time.Duration // slowest measured time for each operation

	Banks             []tpm2.TPMAlgID // active PCR banks; only SHA-1 and SHA-256 are listed
	KeepsEK, KeepsSRK bool            // whether the EK or SRK was persistent on all measured machines
	MaxCommand        int             // maximum command size in bytes
	MaxNVRead         int             // maximum size of one TPM2_NV_Read in bytes
	Lacks             []string        // unsupported commands, and "P-256" if that curve is missing

	// LockedOut starts the TPM in dictionary-attack lockout. OwnerAuth and EndorsementAuth set the
	// hierarchy's password to HierarchyAuth.
	LockedOut, OwnerAuth, EndorsementAuth bool
}

// Models returns all measured TPM models. If a firmware version was seen with different
// combinations of PCR banks, it appears once for each combination.
func Models(t testing.TB) (models []Model) {
	t.Helper()
	reader := csv.NewReader(strings.NewReader(modelsTSV))
	reader.Comma = '\t'
	reader.Comment = '#'
	rows, err := reader.ReadAll()
	fatalOnError(t, err)
	for _, cells := range rows[1:] {
		row := map[string]string{}
		for i, name := range rows[0] {
			row[name] = strings.Trim(cells[i], "-")
		}
		for banks := range strings.SplitSeq(row["pcr_banks"], "/") {
			models = append(models, parseModel(t, row, banks))
		}
	}
	return models
}

func parseModel(t testing.TB, row map[string]string, banks string) Model {
	t.Helper()
	number := func(column string) int {
		if row[column] == "" {
			return 0
		}
		n, err := strconv.Atoi(row[column])
		fatalOnError(t, err)
		return n
	}
	milliseconds := func(column string) time.Duration { return time.Duration(number(column)) * time.Millisecond }
	observedStates := strings.Fields(row["found"])
	return Model{
		Name:   strings.TrimSpace(row["vendor"] + " " + row["firmware"] + " " + banks),
		RSAKey: milliseconds("rsa_key_ms"), P256Key: milliseconds("p256_key_ms"),
		Signature: milliseconds("ecdsa_ms"), Decryption: milliseconds("rsa_decrypt_ms"),
		Banks: parseBanks(banks), KeepsEK: row["keeps_ek"] == "yes", KeepsSRK: row["keeps_srk"] == "yes",
		MaxCommand: number("max_command"), MaxNVRead: number("max_nv_read"), Lacks: strings.Fields(row["lacks"]),
		LockedOut: slices.Contains(observedStates, "lockout"), OwnerAuth: slices.Contains(observedStates, "owner"),
		EndorsementAuth: slices.Contains(observedStates, "endorsement"),
	}
}

func parseBanks(names string) (active []tpm2.TPMAlgID) {
	for name := range strings.SplitSeq(names, "+") {
		switch name {
		case "sha1":
			active = append(active, tpm2.TPMAlgSHA1)
		case "sha256":
			active = append(active, tpm2.TPMAlgSHA256)
		}
	}
	return active
}
