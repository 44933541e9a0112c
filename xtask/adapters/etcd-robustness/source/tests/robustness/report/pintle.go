// This file reads Pintle's Raft log, whose format is in docs/development/format.md.

package report

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math"
	"os"
	"path/filepath"
	"slices"

	"go.uber.org/zap"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/raft/v3/raftpb"
)

const (
	segmentHeaderBytes = 4096
	recordPrefixBytes  = 18

	recordEntry      = 1
	recordTruncation = 3
	recordCommitted  = 5
)

// PersistedRequests returns the requests in the logs of these members, in the order in which they are applied.
func PersistedRequests(_ *zap.Logger, dataDirs []string) ([]model.EtcdRequest, error) {
	var logs [][]*raftpb.Entry
	committedByAll := uint64(math.MaxUint64)
	for _, dir := range dataDirs {
		entries, committed, err := readLog(dir)
		if err != nil {
			return nil, err
		}
		logs, committedByAll = append(logs, entries), min(committedByAll, committed)
	}
	entries, err := mergeMembersEntries(committedByAll, logs)
	if err != nil {
		return nil, err
	}
	var requests []model.EtcdRequest
	for _, entry := range entries {
		translated, err := etcdRequests(entry)
		if err != nil {
			return nil, fmt.Errorf("entry %d: %w", entry.GetIndex(), err)
		}
		for _, request := range translated {
			data, _ := proto.Marshal(request)
			parsed, err := parseEntryNormal(&raftpb.Entry{Data: data})
			if err != nil {
				return nil, err
			}
			requests = append(requests, *parsed)
		}
	}
	return requests, nil
}

// etcdRequests translates the message Command of command.proto. Commands that change no key or lease give nothing.
func etcdRequests(entry *raftpb.Entry) ([]*pb.InternalRaftRequest, error) {
	command := decode(entry.Data)
	var request pb.InternalRaftRequest
	operations := map[protowire.Number]func([]byte) error{
		1: into(&request.Put), 2: into(&request.DeleteRange), 3: into(&request.Txn),
		4: into(&request.Compaction), 5: into(&request.LeaseGrant), 6: into(&request.LeaseRevoke),
	}
	for number, unmarshal := range operations {
		if operation, isSet := command[number]; isSet {
			return []*pb.InternalRaftRequest{&request}, unmarshal(operation)
		}
	}
	var revocations []*pb.InternalRaftRequest
	// An expiry has no effect in an entry of another term.
	if expiry := decode(command[7]); expiry.number(2) == entry.GetTerm() {
		for ids := expiry[1]; len(ids) > 0; {
			id, size := protowire.ConsumeVarint(ids)
			revocations = append(revocations, &pb.InternalRaftRequest{LeaseRevoke: &pb.LeaseRevokeRequest{ID: int64(id)}})
			ids = ids[size:]
		}
	}
	return revocations, nil
}

func into[T any, P interface {
	*T
	proto.Message
}](field *P) func([]byte) error {
	return func(data []byte) error {
		*field = new(T)
		return proto.Unmarshal(data, *field)
	}
}

// readLog returns the entries with Pintle's commands as their data, and the index up to which they are committed.
func readLog(dataDir string) (entries []*raftpb.Entry, committed uint64, err error) {
	segments, _ := filepath.Glob(filepath.Join(dataDir, "member", "wal", "*.log"))
	if len(segments) == 0 {
		return nil, 0, fmt.Errorf("%s has no log", dataDir)
	}
	for _, path := range segments {
		segment, err := os.ReadFile(path)
		if err != nil {
			return nil, 0, err
		}
		for kind, body := range records(segment) {
			id := decode(body[1])
			switch kind {
			case recordEntry:
				// Entry 0 is the first membership, and etcd's indexes begin with 1.
				if id.number(2) > 0 {
					entries = append(entries, &raftpb.Entry{Term: new(id.number(1)), Index: new(id.number(2)), Data: body[2]})
				}
			case recordTruncation:
				entries = slices.DeleteFunc(entries, func(entry *raftpb.Entry) bool { return entry.GetIndex() > id.number(2) })
			case recordCommitted:
				committed = body.number(2)
			}
		}
	}
	return entries, committed, nil
}

// records yields the kind and the body of each record, up to the first that is not whole.
func records(segment []byte) func(func(byte, message) bool) {
	return func(yield func(byte, message) bool) {
		sequenceNumber := segment[12:20]
		for rest := segment[segmentHeaderBytes:]; len(rest) >= recordPrefixBytes; {
			size := recordPrefixBytes + int(binary.BigEndian.Uint32(rest))
			if size > len(rest) || crc32.ChecksumIEEE(slices.Concat(sequenceNumber, rest[:4], rest[8:size])) != binary.BigEndian.Uint32(rest[4:]) {
				return
			}
			if !yield(rest[16], decode(rest[recordPrefixBytes:size])) {
				return
			}
			rest = rest[size:]
		}
	}
}

// message has the encoded value of each field of a protobuf message.
type message map[protowire.Number][]byte

func decode(data []byte) message {
	fields := message{}
	for len(data) > 0 {
		number, kind, size := protowire.ConsumeField(data)
		if size < 0 {
			return nil
		}
		fields[number] = data[protowire.SizeTag(number):size]
		if kind == protowire.BytesType {
			fields[number], _ = protowire.ConsumeBytes(fields[number])
		}
		data = data[size:]
	}
	return fields
}

func (m message) number(field protowire.Number) uint64 {
	value, _ := protowire.ConsumeVarint(m[field])
	return value
}
