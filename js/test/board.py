"""The example in four browsers, against the demo: one goes offline, a node is killed, the network splits, a conflict is resolved, and an edit is refused.

python3 test/board.py DOTTED PORT [screenshot [screenshot of the phone]]
"""

import json
import sys

from board_page import ON_DEVICE, card, column, enter, open_page, sign_in_as, until
from playwright.sync_api import expect, sync_playwright
from support import demo_with_site, launch, prepare, side_by_side

expect.set_options(timeout=60_000)
ONLY_PORT = """port => {
    window.WebSocket = class extends WebSocket {
        constructor(url, ...rest) { super(Object.assign(new URL(url), { port }), ...rest); }
    };
}"""


def reload_without_network(page):
    page.evaluate("navigator.serviceWorker.ready.then(() => {})")
    page.context.set_offline(True)
    page.reload()
    page.get_by_role("button", name="Launch", exact=True).click()
    card(page, "Write the post").click()
    expect(page.get_by_label("Description")).to_contain_text("Add screenshots.")


def create_boards(pages):
    ann = pages[0]
    for count, title in enumerate(["Website", "Hiring", "Launch"], 1):
        ann.get_by_role("button", name="New board").click()
        expect(ann.locator("nav [aria-current]")).to_have_count(count)
        expect(ann.locator("nav [aria-current=true]")).to_have_text("Untitled")
        ann.get_by_label("Board title").fill(title)
    for title in ["Write the post", "Record a demo", "Pick a date", "Book a room"]:
        enter(column(ann, "To do").get_by_label("Add a card"), title)
    for page in pages:
        expect(page.locator("nav [aria-current]")).to_have_text(["Hiring", "Launch", "Website"])
        page.get_by_role("button", name="Launch").click()
    card(ann, "Book a room").drag_to(column(ann, "Done"))
    until(pages, todo=["Write the post", "Record a demo", "Pick a date"], Done=["Book a room"])


def part_and_meet(pages, demo, on_conflict):
    ann, bob, cleo = pages
    cleo.get_by_role("switch").uncheck()
    demo.kill(0)
    for page, title in [(ann, "Launch on Monday"), (cleo, "Launch on Friday")]:
        card(page, "Pick a date").click()
        enter(page.get_by_label("Card title"), title)
    for page in pages:
        card(page, "Write the post").click()
    cleo.get_by_label("Description").press_sequentially("Add screenshots. ")
    bob.get_by_label("Description").press_sequentially("Start with ")
    # The card moves while its description is typed in, online and offline.
    ann.get_by_label("Column").select_option("doing")
    until([ann, bob], Doing=["Write the post"])
    bob.keyboard.type("the **story**. ")
    expect(ann.get_by_label("Description")).to_contain_text("Start with the story. ")
    expect(ann.locator(".collaboration-carets__label", has_text="bob")).to_be_visible()
    until([cleo], ON_DEVICE, Doing=[])
    cleo.get_by_role("switch").check()
    until(pages, Doing=["Write the post"])
    for page in pages:
        expect(page.get_by_role("alert").get_by_role("button")).to_have_count(2)
        expect(page.get_by_role("alert").locator("b")).to_contain_text("Launch on")
    on_conflict()
    bob.get_by_role("alert").get_by_role("button", name="Launch on Monday").click()
    until(pages, todo=["Record a demo", "Launch on Monday"])
    for page in pages:
        expect(page.get_by_role("alert")).to_have_count(0)
        expect(page.get_by_label("Description")).to_contain_text("Add screenshots.")
        expect(page.get_by_label("Description").locator("strong")).to_have_text("story")
    stored = [json.loads(demo.redis(2, "JSON.GET", key)) for key in demo.redis(2, "KEYS", "board:*").split()]
    assert [bool(card["description"]) for board in stored for card in board["doing"]] == [True], stored


def through_netsplit(pages, demo):
    """Ann reaches only node a, and the others only b and c."""
    ann, bob, cleo = pages
    while demo.redis(0, "DOT.FAULT", "CUT", "a") != "OK":
        ann.wait_for_timeout(100)
    for node, page in enumerate(pages):
        page.evaluate(ONLY_PORT, demo.port + 1000 + node)
        page.get_by_role("switch").uncheck()
        page.get_by_role("switch").check()
        card(page, "Record a demo").click()
    for page, text, name in [(ann, "Keep it short. ", "doing"), (bob, "Show the merge. ", "done")]:
        page.get_by_label("Description").press_sequentially(text)
        page.get_by_label("Column").select_option(name)
    expect(column(cleo, "Done")).to_contain_text("Record a demo")
    expect(cleo.locator(".dotted-caret")).to_have_count(0)
    until([ann], ON_DEVICE, Doing=["Write the post", "Record a demo"])
    demo.redis(1, "DOT.FAULT", "HEAL")
    until(pages, Doing=["Write the post"])
    for page in pages:
        expect(page.get_by_role("alert")).to_contain_text("Record a demo")
        for text in ("Keep it short.", "Show the merge."):
            expect(page.get_by_label("Description")).to_contain_text(text)


def refuse_member(member, manager, demo):
    """A member finishes a card on a phone, while its node is cut off."""
    member.get_by_role("button", name="Launch", exact=True).click()
    card(member, "Launch on Monday").click()
    expect(member.get_by_text("Last changed by")).to_be_visible()
    demo.redis(1, "DOT.FAULT", "CUT", "a")
    member.evaluate(ONLY_PORT, demo.port + 1000)
    member.get_by_role("switch").uncheck()
    member.get_by_role("switch").check()
    enter(column(member, "To do").get_by_label("Add a card"), "Print flyers")
    member.get_by_label("Column").select_option("done")
    until([member], ON_DEVICE, todo=["Print flyers"])
    demo.redis(1, "DOT.FAULT", "HEAL")
    refusal = member.locator(".rejected")
    expect(refusal).to_contain_text("Only a manager changes the column Done.")
    until([member], ON_DEVICE, todo=["Launch on Monday", "Print flyers"])
    until([manager], todo=["Launch on Monday", "Print flyers"])
    card(manager, "Print flyers").click()
    expect(manager.get_by_text("Last changed by dan")).to_be_visible()
    if len(sys.argv) > 4:
        member.screenshot(path=sys.argv[4])
    assert member.evaluate("document.documentElement.scrollWidth <= innerWidth")
    refusal.get_by_role("button", name="Dismiss").click()
    until([member])


def sign_out(page, address):
    tab = page.context.new_page()
    prepare(tab)
    tab.goto(address)
    until([tab])
    for each in (page, tab):
        each.get_by_role("switch").uncheck()
    enter(column(page, "Done").get_by_label("Add a card"), "<b>Unsent</b>")
    until([page, tab], ON_DEVICE)
    expect(card(page, "<b>Unsent</b>")).to_be_visible()
    for answer in ("dismiss", "accept"):
        expect(tab.get_by_role("status")).to_have_text(ON_DEVICE)
        tab.get_by_role("button", name="Sign out").evaluate("button => setTimeout(() => button.click(), 200)")
        question = tab.wait_for_event("dialog")
        assert "only on this device: 1" in question.message
        getattr(question, answer)()
    for each in (page, tab):
        expect(each.get_by_label("Your name")).to_be_visible()
    page.wait_for_function("async () => (await indexedDB.databases()).length === 0")


with demo_with_site(sys.argv[1], int(sys.argv[2]), "examples/board/serve.js") as (demo, address), sync_playwright() as playwright:
    browser, errors = launch(playwright), []

    def sign_in(user, role="manager", width=680, height=500):
        return sign_in_as(open_page(browser.new_context(viewport={"width": width, "height": height}), address, errors), user, role)

    pages = [sign_in(user) for user in ("ann", "bob", "cleo")]

    def take_picture():
        if len(sys.argv) > 3:
            pages[2].get_by_role("switch").uncheck()
            enter(column(pages[2], "Done").get_by_label("Add a card"), "Order stickers")
            until([pages[2]], ON_DEVICE)
            pages[0].get_by_label("Description").click()
            pages[2].get_by_label("Description").click()
            # A presence at the killed node lasts for some seconds.
            expect(pages[1].locator(".collaboration-carets__label")).to_have_text(["ann"])
            side_by_side(browser, pages[1:], sys.argv[3])
            pages[2].get_by_role("switch").check()

    create_boards(pages)
    part_and_meet(pages, demo, take_picture)
    through_netsplit(pages, demo)
    refuse_member(sign_in("dan", "member", 360, 740), pages[1], demo)
    sign_out(pages[0], address)
    assert not errors, errors
    reload_without_network(pages[1])
