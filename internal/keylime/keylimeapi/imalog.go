// SPDX-License-Identifier: Apache-2.0

package keylimeapi

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"net/url"

	"funlab.casa/omen/internal/system/probe"
)

// Log is an IMA log as a host has reported it. It is not verified against a quote.
type Log struct {
	Text string
	Gap  string // why entries may be missing; empty if the log is complete
}

// IMALog fetches the whole log of the pull agent at the registered address, and changes nothing. limit is
// the maximum size of the response in bytes.
func (r Registration) IMALog(ctx context.Context, bundle []byte, clientCert *tls.Certificate, limit int64) (Log, error) {
	var quote struct {
		Entries string `json:"ima_measurement_list"`
		First   int    `json:"ima_measurement_list_entry"`
	}
	request := Request{Path: "/quotes/integrity?nonce=" + rand.Text()[:20] + "&mask=0x400&partial=1&ima_ml_entry=0", Limit: limit}
	err := r.query(ctx, bundle, clientCert, request, &quote)
	log := Log{Text: quote.Entries}
	if quote.First != 0 {
		log.Gap = "the Keylime agent did not send the start of the log"
	}
	return log, err
}

// query sends a GET request to a pull agent.
func (r Registration) query(ctx context.Context, bundle []byte, clientCert *tls.Certificate, request Request, results any) error {
	if !r.HasCertificate() {
		address := probe.Address(r.IP, r.Port)
		versions, err := PlainVersion(ctx, address)
		if err != nil {
			return err
		}
		return PlainResults(ctx, address, "/v"+url.PathEscape(versions.One)+request.Path, results)
	}
	target, err := r.Target(bundle)
	if err != nil {
		return err
	}
	client, err := r.AgentClient(target.Address, bundle, clientCert)
	if err != nil {
		return err
	}
	session, err := client.Open(ctx)
	if err != nil {
		return err
	}
	defer session.Close()
	return session.Do(ctx, request, &struct{ Results any }{results})
}
