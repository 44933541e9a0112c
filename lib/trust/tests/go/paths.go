// Variations of which certificates are trusted and presented.

package main

import "slices"

func (s *scenario) insert(list *[]*certificate, c *certificate) {
	*list = slices.Insert(*list, s.IntN(len(*list)+1), c)
}

// varyPaths adds second certificates for the chain's subjects: renewed, expired, rekeyed or cross-signed.
func varyPaths(s *scenario) {
	for range 1 + s.IntN(3) {
		original := s.anyIssuer()
		twin := *original
		twin.serial = integer(s.IntN(1 << 20))
		changed := pick(s, original, &twin)
		switch s.IntN(6) {
		case 0:
			changed.notAfter = text(tagUTCTime, "210101000000Z")
		case 1:
			twin.key = pick(s, s.keys.common...)
		case 2:
			other := s.newCertificate("other root", true)
			other.issuer = other
			changed.issuer = other
			s.insert(pick(s, &s.trusted, &s.presented), other)
		case 3:
			// This may close a loop.
			changed.issuer = s.anyCertificate()
		case 4:
			changed.set(extendedKeyUsage, false, sequence(oid(emailProtection)))
		case 5:
			changed.set(altNames, false, sequence(text(tagDNS, "ca.example.com")))
		}
		s.insert(pick(s, &s.trusted, &s.presented, &s.presented), &twin)
	}
}

// addNamesakes comes close to the limit of 100 attempts. Key identifiers decide whether the right issuer is tried first.
func addNamesakes(s *scenario) {
	position := s.IntN(len(s.chain))
	child := s.chain[position]
	identify := func(c *certificate, id string, tag byte, wrap func(...[]byte) []byte) {
		if value := pick(s, "", "right", "right", "wrong"); value != "" {
			c.set(id, false, wrap(text(tag, value)))
		}
	}
	identify(child, authorityKeyID, primitive|0, sequence)
	identify(child.issuer, subjectKeyID, tagOctetString, slices.Concat)
	namesake := s.newCertificate("", true)
	namesake.subject = child.issuer.subject
	namesake.issuer = s.newCertificate("unknown", true)
	namesake.issuer.key = s.keys.common[1]
	identify(namesake, subjectKeyID, tagOctetString, slices.Concat)
	list := pick(s, &s.trusted, &s.presented)
	isCopy := s.chance(10)
	for serial := range 96 + s.IntN(6) {
		another := *namesake
		if !isCopy {
			another.serial = integer(serial)
		}
		*list = slices.Insert(*list, 0, &another)
	}
}

func varyTrustedFile(s *scenario) {
	switch s.IntN(6) {
	case 0, 1:
		s.trusted = []*certificate{pick(s, s.chain...)}
	case 2:
		s.insert(&s.trusted, pick(s, s.chain...))
	case 3:
		stranger := s.newCertificate(pick(s, "stranger", "c1", "c2"), true)
		stranger.issuer = stranger
		s.insert(&s.trusted, stranger)
		s.trusted = s.trusted[:1+s.IntN(len(s.trusted))]
	case 4:
		s.presented = slices.DeleteFunc(s.presented, func(*certificate) bool { return s.chance(40) })
	case 5:
		s.insert(&s.presented, s.anyCertificate())
		s.Shuffle(len(s.presented), func(i, j int) { s.presented[i], s.presented[j] = s.presented[j], s.presented[i] })
	}
}
