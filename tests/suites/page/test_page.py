"""The page in a real browser, against real nodes. tests/e2e/http/page.rs runs each class."""

from __future__ import annotations

import json
import signal
import subprocess
import unittest
import urllib.parse

from browser import chromium
from nodes import Node, cluster, dev

MARKUP = "<img src=x onerror=alert(1)><b>bold</b>"


class PageTest(unittest.TestCase):
    """Each test ends without an error of a script, a broken policy, or a request to another host."""

    def setUp(self) -> None:
        self.page = self.enterContext(chromium())

    def tearDown(self) -> None:
        self.page.value("0")
        assert self.page.complaints == []
        assert {urllib.parse.urlsplit(url).hostname for _, url in self.page.requests} == {"127.0.0.1"}

    def show(self, node: Node, view: str, *texts: str) -> None:
        self.page.open(f"{node.page}#/{view}")
        self.page.sees(*texts)

    def posts(self) -> list[str]:
        self.page.value("0")
        return [url for method, url in self.page.requests if method == "POST"]

    def act(self, name: str, verb: str, told: str) -> None:
        """It is one call, which is sent after the question, and which the dialog has shown."""
        before = self.posts()
        self.page.click(name)
        self.page.click("Equivalent curl command")
        shown = str(self.page.until("document.querySelector('dialog[open] pre').innerText"))
        assert self.posts() == before
        self.page.click(verb)
        self.page.sees(told)
        (sent,) = self.posts()[len(before) :]
        assert f"-X POST '{sent}'" in shown


class Views(PageTest):
    def test_clicks_tell_who_holds_a_lock_and_why_a_job_died(self) -> None:
        node, page = self.enterContext(dev("--sample")), self.page
        self.show(node, "", "Jobs per second", "hits", "mails")
        # On a busy machine the doctor may have something to say.
        page.until("['healthy', 'degraded', 'failed'].includes(document.querySelector('.diagnosis .badge').innerText)")
        page.click("db/migrate")
        page.sees("ci-runner-2 waits for deploy/prod hotfix of the cart exclusive", "1 backup-1 exclusive")
        page.click("Locks")
        page.sees("backup-1 db/migrate ci-runner-2 deploy/prod behind ci-runner-1")
        page.click("Queues")
        page.click("mails")
        page.until("document.querySelector('.plot path.good').getAttribute('d').includes('L')")
        page.click("Dead")
        page.sees("SMTP 550: #@example.org has no mailbox")
        page.click(node.ask("queue/dlq-list", "mails")["items"][0]["id"])
        page.sees("Why it died", "SMTP 550: user5@example.org has no mailbox", '"template":"receipt"')
        self.show(node, "queues/reports?state=schedules", "sales 0 6 * * * Europe/Berlin", "stock every 1 min")
        self.show(node, "cache", "hit rate", "local reads", "node-cache-3", "product/12")
        page.click("product/12")
        page.sees("In the cache", "catalog", "Replicas", "from its replica")
        self.show(node, "nodes", "Lock nodes", "Queue nodes", "Cache nodes", "leader", "checks passed", "Latest events")

    def test_collections_are_listed_with_their_types_and_shown_in_pages(self) -> None:
        node, page = self.enterContext(cluster("cache-1")).nodes["cache-1"], self.page
        node.add_elements("RPUSH", "jobs", *(f"job-{number}" for number in range(60)))
        node.add_elements("HSET", "user", MARKUP, f"value {MARKUP}")
        node.add_elements("ZADD", "ranking", "1.5", "ann")
        self.show(node, "cache", "jobs list \N{EN DASH} 60", "user hash \N{EN DASH} 1")
        page.click("jobs")
        page.sees("0 job-0", "49 job-49")
        page.click("Next")
        page.sees("50 job-50", "59 job-59")
        self.show(node, "cache/ranking", "0 1.5 ann")
        self.show(node, "cache/user", f"{MARKUP} value {MARKUP}")
        assert page.value("document.querySelectorAll('main img').length") == 0

    def test_a_hit_is_a_read_of_a_key_that_exists(self) -> None:
        node = self.enterContext(cluster("cache-1")).nodes["cache-1"]
        self.show(node, "cache", "local reads")
        node.do("cache/set", "product", "tea")
        for key in ("product", "product", "product", "nothing"):
            node.ask("cache/get", key)
        self.page.sees("cache-1 75 % 3 1")

    def test_empty_views_show_the_call_that_fills_them_and_follow_by_themselves(self) -> None:
        node = self.enterContext(dev())
        for view, before, after in (
            ("locks", "No lock", "exclusive"),
            ("queues", "No queues yet", "0 1 0 0 0"),
            ("cache", "The cache is empty", "5 B"),
        ):
            self.show(node, view, before)
            command = str(self.page.value("document.querySelector('.empty pre').innerText"))
            subprocess.run(["sh", "-c", f"{command} --noproxy '*' --fail"], check=True, capture_output=True)
            self.page.sees(after)
        self.show(node, "locks/nothing", "This lock is free")
        self.show(node, "queues/nothing", "There is no queue of this name")
        self.show(node, "queues/mails?job=nothing", "no such job")
        self.show(node, "queues/..", "a browser cannot request the name ..")
        self.show(node, "nothing", "No such view")
        with node.opener.open(node.page) as answer:
            assert answer.read().startswith(b"This is a dsync node")


class Lists(PageTest):
    def test_jobs_are_paged_searched_and_grouped(self) -> None:
        node, page = self.enterContext(dev()), self.page
        for first in range(0, 2_500, 500):
            jobs = [{"id": f"job-{number}", "payload": f"for User{number}."} for number in range(first, first + 500)]
            node.do("queue/push-batch", "mails", json.dumps({"jobs": jobs}))
        errors = {
            "a": "Traceback\n  line 1\nKeyError: order 17",
            "b": "KeyError: order 9f3c-77\n",
            "c": "HTTP 404",
            "d": "HTTP 503",
        }
        node.bury("mails", errors)
        self.show(node, "queues/mails", "1 to 50 of 2 500", "job-49")
        page.click("Last")
        page.sees("2 451 to 2 500", "job-2499")
        page.press("/")
        page.enter("user2345.")
        page.sees("job-2345", "1 found among the ready jobs")
        self.show(node, "queues/mails?q=user1", "50 found among the ready jobs number 1 to 139")
        page.click("Continue search")
        page.sees("job-139")
        self.show(node, "queues/mails?q=c", "A job with this id is dead")
        self.show(node, "queues/mails?state=dead", "KeyError: order # 2", "HTTP 404 1", "HTTP 503 1")
        self.show(node, "queues/mails?q=traceback", "0 found")
        page.click("Search the dead jobs")
        page.sees("1 found among the dead jobs")
        node.bury("mails", {"e": "Traceback\n" + "  a frame\n" * 300 + "OSError: the cause"}, json.dumps("Jürgen"))
        page.click("Find")
        page.sees("2 found among the dead jobs", "OSError: the cause")
        self.show(node, "queues/mails?state=dead&q=Jürgen", "1 found")


class Acts(PageTest):
    def test_jobs_and_queues(self) -> None:
        node = self.enterContext(dev())
        node.bury("mails", {"a": "it's broken", "b": "it's broken", "c": "timeout", "d": "other", "e": "more"})
        node.do("queue/push", "mails", "x", id="later", delay="1h")
        node.do("queue/cron-add", "mails", "x", schedule="yearly", every="365d")

        def counts() -> list[object]:
            stats = node.ask("queue/stats", "mails")
            return [stats[name] for name in ("ready", "delayed", "dead", "paused")]

        self.show(node, "queues/mails?state=dead")
        self.act("Redrive 2 jobs", "Redrive", "2 jobs redriven")
        self.page.sees("all 3 dead jobs")
        self.act("Redrive job c", "Redrive", "1 job redriven")
        assert counts() == [3, 1, 2, None]
        self.act("Delete job e", "Delete", "1 job deleted")
        node.bury("mails", {"f": "new"})
        self.page.sees("all 2 dead jobs", "new 1")
        self.act("Redrive all 2 dead jobs", "Redrive", "2 jobs redriven")
        self.page.click("Delayed")
        self.act("Run now job later", "Run now", "Job later is ready")
        assert counts() == [6, 0, 0, None]
        self.page.click("Ready")
        self.act("Cancel job later", "Cancel the job", "Job later is cancelled")
        self.act("Pause mails", "Pause", "mails is paused")
        assert counts() == [5, 0, 0, "maintenance"]
        self.act("Resume mails", "Resume", "mails is resumed")
        self.page.click("Schedules")
        self.act("Run now yearly", "Run now", "A job of yearly was pushed")
        assert counts() == [6, 0, 0, None]
        # A browser whose connection breaks sends the same request again.
        self.page.value("{ const once = fetch; fetch = async (...call) => (await once(...call), once(...call)) }")
        self.page.click("Run now yearly")
        self.page.click("Run now")
        self.page.until("!document.querySelector('dialog[open]')")
        assert counts() == [7, 0, 0, None]

    def test_a_release_takes_only_the_grant_that_was_shown(self) -> None:
        node, page = self.enterContext(dev()), self.page
        first = node.do("lock/acquire", "deploy", owner="ann", ttl="10m")["token"]
        self.show(node, "locks/deploy", "ann")
        page.click("Release by force")
        node.do("lock/release", "deploy", token=first)
        node.do("lock/acquire", "deploy", owner="bob", ttl="10m")
        page.sees("bob", "This takes the lock from ann")
        page.click("Release by force")
        page.until("document.querySelector('dialog[open] .trouble')")
        page.press("Escape")
        assert [holder["owner"] for holder in node.ask("lock/show", "deploy")["holders"]] == ["bob"]
        self.act("Release by force", "Release by force", "deploy was taken from bob")
        assert not node.ask("lock/show", "deploy").get("holders")

    def test_the_lead_is_given_to_another_node(self) -> None:
        node = self.enterContext(dev())
        follower = next(one["node"] for one in node.ask("raft/peers", role="queue")["items"] if one["state"] == "follower")
        self.show(node, "nodes")
        self.act(f"Transfer leadership to {follower}", "Transfer leadership", f"{follower} is now the leader")
        assert node.ask("raft/status", node=follower)["state"] == "leader"


class Texts(PageTest):
    def test_what_users_wrote_stays_text(self) -> None:
        node, page = self.enterContext(dev()), self.page
        name, job = f"a/../{MARKUP}?x=1&y#%41'", "<b>id&+#'"
        node.do("lock/acquire", name, owner=MARKUP, note=MARKUP, ttl="10m")
        node.bury(name, {job: f"error {MARKUP}"}, f"payload {MARKUP}")
        node.do("cache/set", name, "x", tag="<b>tag")
        for section, clicks, texts in (
            ("locks", [name], [f"{MARKUP} {MARKUP} exclusive"]),
            ("queues", [name, "Dead", job], [f"error {MARKUP}", f"payload {MARKUP}", "Why it died"]),
            ("cache", [name], ["<b>tag", "Replicas"]),
        ):
            self.show(node, section)
            for click in clicks:
                page.click(click)
                assert page.value("document.querySelectorAll('main img').length") == 0
            page.sees(f"/ {name}", *texts)
        self.show(node, f"queues/{urllib.parse.quote(name)}?state=dead")
        page.click("Redrive 1 job")
        command = str(page.until("document.querySelector('dialog[open] pre').textContent"))
        subprocess.run(["sh", "-c", f"{command} --noproxy '*' --fail"], check=True, capture_output=True)
        assert node.ask("queue/job-show", name, id=job)["state"] == "ready"
        # Even a mistake of ours could not turn text into markup.
        assert page.value("try { document.body.innerHTML = '<b>' } catch (error) { error.name }") == "TypeError"
        page.value("0")
        assert all("Trusted" in complaint for complaint in page.complaints)
        page.complaints.clear()

    def test_keyboards_screen_readers_and_phones(self) -> None:
        node, page = self.enterContext(dev("--sample")), self.page
        self.show(node, "locks", "deploy/prod")
        page.press("/")
        page.enter("deploy")
        # The other locks of the sample come and go, so their absence does not show that the search is drawn.
        page.until("document.querySelector('form.search input').getAttribute('value') === 'deploy'")
        page.settled()
        page.until("!document.querySelector('table').innerText.includes('search/index')")
        for _ in range(2):
            page.press("Tab")
        asked = len(page.requests)
        while len(page.requests) < asked + 4:
            assert page.value("document.activeElement.innerText") == "deploy/prod", "new figures keep the focus"
            page.pass_time()
        page.press("Enter")
        page.until("document.activeElement.tagName === 'H1' && document.title.startsWith('deploy/prod')")
        page.look(360, 700, dark=True)
        for view in ("", "locks", "locks/db/migrate", "queues", "queues/mails?state=dead", "cache", "cache/product/12", "nodes"):
            self.show(node, view)
            page.settled()
            assert page.value("document.documentElement.scrollWidth") == page.value("innerWidth"), view
            for one in page.call("Accessibility.getFullAXTree")["nodes"]:
                if one.get("role", {}).get("value") in {"link", "button", "searchbox", "image", "table", "navigation"}:
                    assert one["name"]["value"], (view, one)


class Failures(PageTest):
    def test_the_doctor_names_a_dead_node_and_the_page_outlives_its_own(self) -> None:
        nodes, page = self.enterContext(cluster("lock-1", "lock-2", "lock-3")), self.page
        node = nodes.nodes["lock-1"]
        node.do("lock/acquire", "deploy", owner="ann", ttl="10m")
        self.show(node, "locks/deploy", "ann")
        page.until("document.querySelector('.verdict')")
        nodes.processes["lock-1"].send_signal(signal.SIGSTOP)
        page.sees(f"{node.address} does not answer", "The data is", "s old", "no answer for", "ann")
        nodes.processes["lock-1"].send_signal(signal.SIGCONT)
        page.until("!document.querySelector('.gone, .stale')")
        nodes.kill("lock-1")
        page.sees(f"{node.address} does not answer", "s old", "ann", "unknown")
        page.click("lock-2")
        page.until(f"location.host === '{nodes.nodes['lock-2'].address}' && document.body.innerText.includes('ann')")
        page.click("Overview")
        cause = page.until("document.querySelector('.diagnosis.bad h2').innerText")
        assert "lock-1" in str(cause)
        assert "Seen" not in page.text()
        page.click("Fix and evidence")
        page.sees("Seen", "This cluster has no queue nodes")
        nodes.start("lock-1")
        page.until("document.querySelector('.diagnosis:is(.good, .wait)')")


class Closed(PageTest):
    def sign_in(self, token: str, *texts: str) -> None:
        self.page.sees("Sign in")
        self.page.value("document.querySelector('input').select()")
        self.page.enter(f" {token} ")
        self.page.sees(*texts)

    def test_a_token_sees_and_does_what_it_may(self) -> None:
        nodes, page = self.enterContext(cluster("lock-1", "queue-1", closed=True)), self.page
        node = nodes.nodes["lock-1"]
        reader = nodes.token("create", "guest", "--role", "reader", "-o", "name")
        web = nodes.token("create", "shop", "--role", "writer", "--prefix", "web/", "-o", "name")
        for name in ("web/mails", "secret"):
            node.do("lock/acquire", name, ttl="10m")
            node.bury(name, {"a": f"error of {name}"})
        self.show(node, "queues/secret?state=dead")
        self.sign_in("wrong")
        page.until("document.querySelector('.trouble')")
        limited = Node(node.address, web)
        while "items" not in limited.ask("queue/list"):
            page.pass_time()
        self.sign_in(reader, "guest, reader", "error of secret")
        assert "Redrive" not in page.text()
        page.click("Sign out")
        self.sign_in(web, "shop, writer of web/", "only for names that begin with web/")
        for view in ("Overview", "Locks", "Queues"):
            page.click(view)
            page.settled()
            page.sees("web/mails")
            assert "secret" not in page.text()
        page.click("web/mails")
        page.click("Dead")
        assert "Pause" not in page.text()
        self.act("Redrive job a", "Redrive", "1 job redriven")
        assert web not in str(page.value("document.documentElement.outerHTML + document.cookie + JSON.stringify(localStorage)"))
        assert all(web not in url for _, url in page.requests)

        node.do("queue/push", "secret", "x")
        page.until("document.querySelector('.plot path.wait') && document.querySelector('.legend .wait').innerText === 'ready 1'")
        while sum(step["pushed"] for step in node.ask("queue/history")["items"]) == 0:
            page.pass_time()
        assert sum(step["pushed"] for step in limited.ask("queue/history")["items"]) == 0
        assert limited.ask("queue/overview")["queues"] == 1
        for route, name in (("queue/history", ""), ("queue/search", "secret"), ("queue/dlq-errors", "secret")):
            query = {"queue/history": {"queue": "secret"}, "queue/search": {"contains": "x"}}.get(route, {})
            assert limited.ask(route, name, None, **query)["code"] == "denied"
        nodes.token("revoke", "shop", "--endpoints", ",".join(node.address for node in nodes.nodes.values()))
        page.sees("Sign in")
        assert "web/mails" not in page.text()
        self.sign_in(reader, "guest, reader")
        page.new_tab()
        self.show(node, "", "Sign in")
