// Generates certificate chains and host names, and writes them with the verdicts of crypto/x509 for ../verdicts.rs.
// From the top of the repository, with Go 1.26:
//
//	go run -C lib/trust/tests/go . -cases 100000 >/tmp/verdicts.gz
//	PINTLE_TEST_VERDICTS=/tmp/verdicts.gz script/test -p trust --test verdicts
//
// This records the sample that the test reads by default:
//
//	go run -C lib/trust/tests/go . -cases 12000 -sample >lib/trust/tests/cases/verdicts.gz
//
// A seed fixes a case, apart from its keys. The output is a gzipped series of fields, each after its length in four
// bytes, big-endian. A case has a description, a verdict, a usage and a host, then the trusted certificates and then the
// presented ones. An empty field ends each of the two lists.
package main

import (
	"compress/gzip"
	"crypto/ecdsa"
	"crypto/rsa"
	"crypto/x509"
	"encoding/binary"
	"flag"
	"fmt"
	"log"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"
)

// The time of all verifications, here and in ../verdicts.rs.
var now = time.Unix(1_800_000_000, 0).UTC()

// judge does what crypto/tls does with a peer's certificates. Its verdict is "accepted", "refused", or "weak" if each
// valid chain has a signature by a key that we refuse.
func judge(trusted, presented [][]byte, usage, host string) (verdict, reason string) {
	options := x509.VerifyOptions{
		Roots:         x509.NewCertPool(),
		Intermediates: x509.NewCertPool(),
		CurrentTime:   now,
		DNSName:       host,
	}
	if usage == "client" {
		options.KeyUsages = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	}
	for _, der := range trusted {
		if parsed, err := x509.ParseCertificate(der); err == nil {
			options.Roots.AddCert(parsed)
		}
	}
	var leaf *x509.Certificate
	for position, der := range presented {
		parsed, err := x509.ParseCertificate(der)
		if err != nil {
			return "refused", err.Error()
		}
		if key, ok := parsed.PublicKey.(*rsa.PublicKey); ok && key.N.BitLen() > 8192 {
			return "refused", "the RSA key is too large"
		}
		if position == 0 {
			leaf = parsed
		} else {
			options.Intermediates.AddCert(parsed)
		}
	}
	chains, err := leaf.Verify(options)
	if err != nil {
		return "refused", err.Error()
	}
	for _, chain := range chains {
		if !slices.ContainsFunc(chain[1:], hasWeakKey) {
			return "accepted", ""
		}
	}
	return "weak", ""
}

func hasWeakKey(certificate *x509.Certificate) bool {
	switch key := certificate.PublicKey.(type) {
	case *rsa.PublicKey:
		return key.Size() < 2048/8
	case *ecdsa.PublicKey:
		return key.Params().BitSize < 256
	}
	return false
}

// What differs between Go's messages about the same rule.
var particulars = regexp.MustCompile(`"[^x"][^"]*"|""|[0-9]+|(valid for|validate certificate for|to match|URI) .*`)

// sampler keeps a few cases for each of Go's reasons, and some accepted ones for each variation.
type sampler map[string]int

func (seen sampler) keeps(variations []string, verdict, reason string) bool {
	if len(variations) != 1 {
		return false
	}
	kind := variations[0] + verdict + particulars.ReplaceAllString(reason, "")
	seen[kind]++
	switch {
	case variations[0] == "bytes":
		return seen[kind] <= 1
	case variations[0] == "namesakes" || verdict != "accepted":
		return seen[kind] <= 3
	}
	return seen[kind] <= 15
}

func main() {
	count := flag.Uint64("cases", 100_000, "the number of cases")
	first := flag.Uint64("seed", 0, "the seed of the first case")
	isSample := flag.Bool("sample", false, "write only a few cases of each kind")
	flag.Parse()

	keys := newKeyPool()
	seen := sampler{}
	level := gzip.BestSpeed
	if *isSample {
		level = gzip.BestCompression
	}
	output := must(gzip.NewWriterLevel(os.Stdout, level))
	for seed := *first; seed < *first+*count; seed++ {
		scenario := newScenario(seed, keys)
		trusted, presented := scenario.encode()
		verdict, reason := judge(trusted, presented, scenario.usage, scenario.host)
		if *isSample && !seen.keeps(scenario.variations, verdict, reason) {
			continue
		}
		description := fmt.Sprintf("seed %d (%s) %s", seed, strings.Join(scenario.variations, ", "), reason)
		head := [][]byte{[]byte(description), []byte(verdict), []byte(scenario.usage), []byte(scenario.host)}
		for _, field := range slices.Concat(head, trusted, [][]byte{nil}, presented, [][]byte{nil}) {
			must(output.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(field))), field...)))
		}
	}
	if err := output.Close(); err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
