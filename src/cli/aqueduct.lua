-- A Wireshark dissector for version 1 of the aqueduct protocol (docs/spec/WIRE.md).
--
-- Copy it to ~/.local/lib/wireshark/plugins/, or pass it with -X lua_script:aqueduct.lua. It
-- recognizes packets on any UDP port. Of an encrypted packet it shows only the base header.

local proto = Proto("aqueduct", "aqueduct")

local SYN, SYNACK, DATA, DGRAM, RST = 1, 2, 3, 5, 6
local TYPES = {
    [1] = "SYN", [2] = "SYNACK", [3] = "DATA", [4] = "ACK", [5] = "DGRAM", [6] = "RST",
    [7] = "PROBE", [8] = "PATH", [9] = "UNKNOWN", [15] = "VERSIONS",
}
local RESETS = {
    [0] = "aborted", [1] = "refused", [2] = "unread", [3] = "protocol", [4] = "unsupported",
    [5] = "resources", [6] = "timed out", [7] = "mode",
}
local OPTIONS = {
    [0] = "PAD", [2] = "TOKEN", [3] = "MAX_ACK_DELAY", [4] = "IDLE_TIMEOUT", [5] = "DGRAM_MAX",
    [6] = "FEATURES", [7] = "INCARNATION", [0x81] = "COOKIE",
}
local FLAGS = { { "fin", 0x01 }, { "ack", 0x02 }, { "imm", 0x04 }, { "psh", 0x08 }, { "ext", 0x20 }, { "retx", 0x40 } }
local HEADER, TAG, SEALED = 32, 16, 255

local f, all_fields = {}, {}
local function field(kind, name, label, ...)
    f[name] = ProtoField[kind]("aqueduct." .. name, label, ...)
    all_fields[#all_fields + 1] = f[name]
end
field("uint8", "version", "Version", base.DEC, nil, 0xf0)
field("uint8", "type", "Type", base.DEC, TYPES, 0x0f)
field("uint8", "flags", "Flags", base.HEX)
for _, flag in ipairs(FLAGS) do
    field("bool", "flags." .. flag[1], flag[1]:upper(), 8, nil, flag[2])
end
field("uint16", "len", "Payload length")
field("uint32", "checksum", "Checksum", base.HEX)
field("uint32", "count", "Count of sealed packets")
field("uint64", "dcid", "Receiver's connection ID", base.HEX)
field("uint32", "pn", "Packet number")
field("uint8", "header_words", "Header length in words")
field("uint16", "aux", "Auxiliary value")
field("uint16", "reset", "Reset code", base.DEC, RESETS)
field("uint16", "max_datagram", "Largest datagram accepted")
field("uint64", "offset", "Offset")
field("uint64", "scid", "Sender's connection ID", base.HEX)
field("uint32", "window", "Window")
field("uint32", "clock", "Clock (microseconds)")
field("uint64", "service", "Rendezvous token", base.HEX)
field("uint32", "ack.pn", "Largest packet number")
field("uint32", "ack.delay", "Delay (microseconds)")
field("uint32", "ack.arrival", "Arrival time (microseconds)")
field("uint8", "ack.flags", "Flags", base.HEX)
field("uint64", "ack.offset", "Stream offset")
field("uint32", "ack.unread", "Unread bytes")
field("string", "ack.range", "Received")
field("uint32", "ack.ect0", "ECT(0) packets")
field("uint32", "ack.ect1", "ECT(1) packets")
field("uint32", "ack.ce", "CE packets")
field("uint8", "option", "Option", base.HEX, OPTIONS)
field("bytes", "option.value", "Value")
field("uint64", "repair.offset", "Offset of the repaired block")
field("uint16", "repair.len", "Length of the repaired block")
field("uint16", "repair.symbols", "Recovery symbols")
field("uint16", "repair.first", "First symbol")
field("bytes", "payload", "Payload")
field("bytes", "sealed", "Encrypted contents and tag")
proto.fields = all_fields

local function has(bits, mask)
    return math.floor(bits / mask) % 2 == 1
end

-- Returns the length of the packet at `at` without padding, or nil if there is none.
local function packet_len(tvb, at)
    if tvb:len() - at < HEADER then return nil end
    local kind, words, channel = tvb(at, 1):uint() - 0x10, tvb(at + 20, 1):uint(), tvb(at + 21, 1):uint()
    local is_addressed = tvb(at + 8, 8):uint64() ~= UInt64(0)
    if not TYPES[kind] or words < 8 or (channel ~= 0 and channel ~= SEALED) then return nil end
    if is_addressed == (kind == SYN) then return nil end
    local len = words * 4 + tvb(at + 2, 2):uint() + (channel == SEALED and TAG or 0)
    return at + len <= tvb:reported_len() and len or nil
end

local function ack_block(tvb, tree, at)
    local ranges, has_ecn = tvb(at + 6, 1):uint(), has(tvb(at + 7, 1):uint(), 1)
    local len = 28 + 8 * ranges + (has_ecn and 12 or 0)
    local block = tree:add(tvb(at, len), "ACK block")
    block:add(f["ack.pn"], tvb(at, 4))
    block:add(f["ack.delay"], tvb(at + 4, 2), tvb(at + 4, 2):uint() * 8)
    block:add(f["ack.flags"], tvb(at + 7, 1))
    block:add(f["ack.offset"], tvb(at + 8, 8))
    block:add(f.window, tvb(at + 16, 4))
    block:add(f["ack.unread"], tvb(at + 20, 4))
    local high = tvb(at, 4):uint()
    for index = 0, ranges do
        local run = tvb(at + 24 + 8 * index, 4)
        local low = (high - run:uint()) % 2 ^ 32
        block:add(f["ack.range"], run, string.format("%.0f-%.0f", low, high))
        if index < ranges then high = (low - tvb(at + 28 + 8 * index, 4):uint() - 2) % 2 ^ 32 end
    end
    if has_ecn then
        for index, name in ipairs({ "ack.ect0", "ack.ect1", "ack.ce" }) do
            block:add(f[name], tvb(at + len - 16 + 4 * index, 4))
        end
    end
    if has(tvb(at + 7, 1):uint(), 4) then
        block:add(f["ack.arrival"], tvb(at + len, 4))
        len = len + 4
        block:set_len(len)
    end
    return at + len
end

local function options(tvb, tree, at, header_len)
    while at + 2 <= header_len do
        local len = tvb(at + 1, 1):uint()
        local option = tree:add(f.option, tvb(at, 1))
        if len > 0 then option:add(f["option.value"], tvb(at + 2, len)) end
        at = at + 2 + len
    end
end

-- Adds what follows the base header of a packet that is not encrypted.
local function contents(tvb, tree, kind, is_repair)
    local at, header_len, len = HEADER, tvb(20, 1):uint() * 4, tvb(2, 2):uint()
    if kind == SYN or kind == SYNACK then
        tree:add(f.window, tvb(32, 4))
        tree:add(f.clock, tvb(36, 4))
        tree:add(f.service, tvb(40, 8))
        at = 48
    elseif has(tvb(1, 1):uint(), 0x02) then
        at = ack_block(tvb, tree, at)
    end
    options(tvb, tree, at, header_len)
    if is_repair then
        for index, name in ipairs({ "repair.len", "repair.symbols", "repair.first" }) do
            tree:add(f[name], tvb(header_len + 2 * index - 2, 2))
        end
    end
    if len > 0 then tree:add(f.payload, tvb(header_len, len)) end
end

-- Adds one packet, and returns its summary.
local function packet(tvb, root)
    local kind, bits, is_sealed = tvb(0, 1):uint() % 16, tvb(1, 1):uint(), tvb(21, 1):uint() == SEALED
    local is_opening, is_repair = kind == SYN or kind == SYNACK, kind == DGRAM and tvb(24, 1):uint() >= 0x80
    local tree, names = root:add(proto, tvb()), {}
    tree:add(f.version, tvb(0, 1))
    tree:add(f.type, tvb(0, 1))
    local flags = tree:add(f.flags, tvb(1, 1))
    for _, flag in ipairs(FLAGS) do
        flags:add(f["flags." .. flag[1]], tvb(1, 1))
        if has(bits, flag[2]) then names[#names + 1] = flag[1]:upper() end
    end
    tree:add(f.len, tvb(2, 2))
    tree:add(is_sealed and f.count or f.checksum, tvb(4, 4))
    tree:add(f.dcid, tvb(8, 8))
    tree:add(f.pn, tvb(16, 4))
    tree:add(f.header_words, tvb(20, 1))
    tree:add(kind == RST and f.reset or is_opening and f.max_datagram or f.aux, tvb(22, 2))
    if is_repair then
        tree:add(f["repair.offset"], tvb(24, 8), UInt64(tvb(28, 4):uint(), tvb(24, 4):uint() - 0x80000000))
    else
        tree:add(is_opening and f.scid or f.offset, tvb(24, 8))
    end
    -- A capture may have kept only the start of a packet.
    if tvb:len() >= packet_len(tvb, 0) then
        if is_sealed then tree:add(f.sealed, tvb(HEADER)) else contents(tvb, tree, kind, is_repair) end
    end
    local summary = (is_repair and "REPAIR" or TYPES[kind]) .. " pn=" .. tvb(16, 4):uint()
    if kind == DATA then summary = summary .. " offset=" .. tvb(24, 8):uint64() .. " len=" .. tvb(2, 2):uint() end
    if #names > 0 then summary = summary .. " [" .. table.concat(names, ",") .. "]" end
    tree:append_text(", " .. summary)
    return summary .. (is_sealed and " sealed" or "")
end

-- With segmentation offload, a capture on an end host shows a batch as one datagram.
local function dissect(tvb, pinfo, root)
    local at, count, first = 0, 0, nil
    local len = packet_len(tvb, 0)
    if not len then return 0 end
    while len do
        local next_len = packet_len(tvb, at + len)
        local summary = packet((next_len and tvb(at, len) or tvb(at)):tvb(), root)
        at, len, count, first = at + len, next_len, count + 1, first or summary
    end
    pinfo.cols.protocol = "aqueduct"
    pinfo.cols.info = first .. (count > 1 and " and " .. (count - 1) .. " more" or "")
    return tvb:len()
end

-- Wireshark tries the protocol that is registered for a port before any heuristic. So this takes
-- over each registered port, and passes all other packets on to the port's own dissector.
local ports, displaced = DissectorTable.get("udp.port"), {}

function proto.dissector(tvb, pinfo, root)
    local len, other = dissect(tvb, pinfo, root), displaced[pinfo.match_uint]
    if len > 0 or not other then return len end
    -- A malformed packet raises an error, which Wireshark has shown already.
    local is_done, taken = pcall(other.call, other, tvb, pinfo, root)
    return is_done and taken or tvb:len()
end

function proto.init()
    local own, none = Dissector.get("aqueduct"), tostring(Dissector.get("data"))
    for port = 1, 65535 do
        local other = ports:get_dissector(port)
        if other and tostring(other) ~= none and tostring(other) ~= tostring(own) then
            displaced[port] = other
            ports:add(port, own)
        end
    end
end

proto:register_heuristic("udp", function(tvb, pinfo, root) return dissect(tvb, pinfo, root) > 0 end)
ports:add_for_decode_as(proto)
