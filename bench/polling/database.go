// SPDX-License-Identifier: Apache-2.0

package polling

import (
	"context"
	"encoding/base64"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
)

const (
	registrarDatabase = "/var/lib/keylime/reg_data.sqlite"
	verifierDatabase  = "/var/lib/keylime/cv_data.sqlite"
)

// runSQLScript is a Python program that runs the SQL statement in a file and prints the number of
// changed rows.
const runSQLScript = `import sqlite3, sys
with sqlite3.connect(sys.argv[1], timeout=60) as database:
    print(database.execute(open(sys.argv[2]).read()).rowcount)`

// execute runs one SQL statement in a database of Keylime, and returns the number of changed rows.
func (f *fleet) execute(ctx context.Context, database, statement string) (int, error) {
	const file = "/run/statement.sql"
	if err := f.spire.WriteFile(file, []byte(statement), 0o644); err != nil {
		return 0, err
	}
	python := filepath.Join(f.network.Tools.Venv, "bin", "python")
	result, err := f.spire.MustRun(ctx, "setpriv", "--reuid=keylime", "--regid=keylime", "--clear-groups", python, "-c", runSQLScript, database, file)
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(strings.TrimSpace(result.Stdout))
}

// register inserts an activated registration for each TPM into the registrar's database.
func (f *fleet) register(ctx context.Context) error {
	encode := base64.StdEncoding.EncodeToString
	var rows []string
	for i, tpm := range f.tpms {
		ek, err := attest.EKPublic(tpm.EK.Public())
		if err != nil {
			return err
		}
		ak := tpm2.Marshal(tpm2.TPM2BData{Buffer: tpm.AK.Public})
		contact := "NULL, NULL, NULL"
		if f.mode == Pull {
			contact = fmt.Sprintf("'%s', %s, '%s'", agentIP(i), agentPort, f.agentCertificate)
		}
		rows = append(rows, fmt.Sprintf("('%064x', '%s', '%s', '%s', 1, 1, 0, '{}', %s)",
			i, encode(tpm2.Marshal(tpm2.New2B(*ek))), encode(tpm.EKCertificate), encode(ak), contact))
	}
	const insert = "INSERT INTO registrarmain (agent_id, ek_tpm, ekcert, aik_tpm, active, regcount, virtual, provider_keys, ip, port, mtls_cert) VALUES "
	_, err := f.execute(ctx, registrarDatabase, insert+strings.Join(rows, ", "))
	return err
}

// markPassing records a successful attestation for each agent in the verifier's database, and
// returns the number of agents. In pull mode, it only counts the agents that have really passed.
func (f *fleet) markPassing(ctx context.Context) (int, error) {
	if f.mode == Pull {
		return f.execute(ctx, verifierDatabase, "UPDATE verifiermain SET port = port WHERE attestation_count > 0")
	}
	for _, statement := range []string{insertAttestations, insertIMALogs} {
		if _, err := f.execute(ctx, verifierDatabase, statement); err != nil {
			return 0, err
		}
	}
	return f.execute(ctx, verifierDatabase, `UPDATE verifiermain SET attestation_count = 1,
		last_received_quote = strftime('%s'), last_successful_attestation = strftime('%s')
		WHERE agent_id IN (SELECT agent_id FROM evidence_items)`)
}

// These statements give each new push agent an attestation whose IMA log lists a program. Without such
// a log, the runtime policy would stay on trial, and the controller would add only one agent per poll.
const (
	insertAttestations = `INSERT OR IGNORE INTO attestations (agent_id, "index", stage, evaluation, system_info__boot_time,
			capabilities_received_at, evidence_received_at, verification_completed_at)
		SELECT agent_id, 0, 'verification_complete', 'pass', now, now, now, now
		FROM verifiermain, (SELECT strftime('%Y-%m-%dT%H:%M:%f+00:00') AS now)`

	insertIMALogs = `INSERT INTO evidence_items (agent_id, attestation_index, evidence_class, evidence_type,
			capabilities__entry_count, capabilities__supports_partial_access, capabilities__appendable,
			chosen_parameters__starting_offset, data__entry_count, data__entries, results__certified_entry_count)
		SELECT agent_id, 0, 'log', 'ima_log', 2, 1, 1, 0, 2, '` + imaLog + `', 2
		FROM attestations WHERE agent_id NOT IN (SELECT agent_id FROM evidence_items)`

	imaLog = "10 00 ima-ng sha256:00 boot_aggregate\n10 00 ima-ng sha256:00 /usr/bin/true\n"
)
