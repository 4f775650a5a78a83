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
	return f.execute(ctx, verifierDatabase, `UPDATE verifiermain SET attestation_count = 1,
		last_received_quote = strftime('%s'), last_successful_attestation = strftime('%s')`)
}
