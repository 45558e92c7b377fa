-- Events in daily partitions of event time (nanoseconds since 1970). The primary key makes a second copy of an event
-- impossible: an event never changes its time. COLLATE "C" keeps the order of ids the same as on every member.
CREATE TABLE events (
	id              text COLLATE "C" NOT NULL,
	time            bigint NOT NULL,
	tenant          text COLLATE "C" NOT NULL,
	host            text COLLATE "C" NOT NULL,
	type            text COLLATE "C" NOT NULL,
	status          text COLLATE "C" NOT NULL,
	node            text COLLATE "C" NOT NULL,
	region          text COLLATE "C" NOT NULL,
	client_ip       text COLLATE "C" NOT NULL,
	method          text COLLATE "C" NOT NULL,
	path            text COLLATE "C" NOT NULL,
	point           text COLLATE "C" NOT NULL,
	parameter       text COLLATE "C" NOT NULL,
	response_status bigint NOT NULL,
	body            bytea NOT NULL,
	hits            bigint NOT NULL DEFAULT 1, -- the number of hits that the event represents
	PRIMARY KEY (id, time)
) PARTITION BY RANGE (time);
CREATE INDEX events_tenant ON events (tenant, time, id);
CREATE INDEX events_time ON events (time, id);
CREATE INDEX events_host ON events (host, time, id);
-- Speeds up queries for a rare attack type within a tenant's events.
CREATE INDEX events_type ON events (tenant, type, time, id);

-- The watermark of each node's boot.
CREATE TABLE marks (
	node      text COLLATE "C" NOT NULL,
	boot      text COLLATE "C" NOT NULL,
	through   bigint NOT NULL,
	ahead     text NOT NULL,
	gap_since bigint NOT NULL,
	updated   bigint NOT NULL,
	PRIMARY KEY (node, boot)
);
CREATE TABLE born (at bigint NOT NULL);

-- The hits of each attack within one UTC day; fragments that span midnight are joined on read.
CREATE TABLE attacks (
	grp       text COLLATE "C" NOT NULL,
	day       text COLLATE "C" NOT NULL,
	first     bigint NOT NULL,
	last      bigint NOT NULL,
	tenant    text COLLATE "C" NOT NULL,
	host      text COLLATE "C" NOT NULL,
	type      text COLLATE "C" NOT NULL,
	parameter text COLLATE "C" NOT NULL,
	hits      bigint NOT NULL,
	blocked   bigint NOT NULL,
	PRIMARY KEY (grp, first)
);
CREATE INDEX attacks_tenant ON attacks (tenant, last, grp);
CREATE INDEX attacks_day ON attacks (day);

-- Hit counts per tenant, node boot and UTC day: summed from events, and as counted by the node.
CREATE TABLE ledger (
	day     text COLLATE "C" NOT NULL,
	tenant  text COLLATE "C" NOT NULL,
	node    text COLLATE "C" NOT NULL,
	boot    text COLLATE "C" NOT NULL,
	stored  bigint NOT NULL,
	sampled bigint NOT NULL,
	base    bigint NOT NULL,
	total   bigint NOT NULL,
	last    bigint NOT NULL,
	PRIMARY KEY (tenant, node, boot, day)
);
CREATE INDEX ledger_day ON ledger (day);
CREATE TABLE lost (
	day    text COLLATE "C" NOT NULL,
	tenant text COLLATE "C" NOT NULL,
	node   text COLLATE "C" NOT NULL,
	boot   text COLLATE "C" NOT NULL,
	reason text COLLATE "C" NOT NULL,
	hits   bigint NOT NULL,
	PRIMARY KEY (tenant, node, boot, day, reason)
);
CREATE INDEX lost_day ON lost (day);
