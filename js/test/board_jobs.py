"""The jobs of a new user on the example board, each in a board of its own.

python3 test/board_jobs.py DOTTED PORT [job ..]
"""

import sys

from board_page import ON_DEVICE, SAVED, card, column, enter, open_page, sign_in_as, until
from playwright.sync_api import expect, sync_playwright
from support import demo_with_site, launch

PHONE = {"width": 360, "height": 640}
LONG = "Donaudampfschifffahrtsgesellschaft" * 6


class Team:
    def __init__(self, browser, demo, address):
        self.browser, self.demo, self.address, self.errors, self.contexts = browser, demo, address, [], []

    def context(self, viewport=None):
        self.contexts.append(self.browser.new_context(viewport=viewport or {"width": 900, "height": 600}))
        return self.contexts[-1]

    def sign_in(self, user, role="manager", board="", viewport=None):
        return sign_in_as(open_page(self.context(viewport), self.address + board, self.errors), user, role)

    def new_board(self, title, *cards):
        """Returns the page of a manager, and the end of the board's address."""
        page = self.sign_in("ann")
        until([page])
        page.get_by_role("button", name="New board").click()
        expect(page.locator("nav [aria-current=true]")).to_have_text("Untitled")
        enter(page.get_by_label("Board title"), title)
        for name in cards:
            enter(column(page, "To do").get_by_label("Add a card"), name)
        until([page], todo=list(cards))
        return page, page.evaluate("location.hash")


def adds_moves_and_deletions_are_undone(team):
    page, board = team.new_board("Undo", "One", "Two")
    other = team.sign_in("bob", board=board)
    page.keyboard.press("Control+z")
    until([page], todo=["One"])
    page.keyboard.press("Control+Shift+z")
    card(page, "Two").drag_to(column(page, "Doing"))
    page.get_by_label("Board title").press_sequentially("!")
    title = page.get_by_label("Board title").input_value()
    card(page, "One").click()
    page.get_by_role("button", name="Delete card").click()
    until([page, other], todo=[], Doing=["Two"])
    page.keyboard.press("Control+z")
    until([page, other], todo=["One"], Doing=["Two"])
    page.get_by_role("button", name="Undo", exact=True).last.click()
    until([page, other], todo=["One", "Two"], Doing=[])
    expect(other.get_by_label("Board title")).to_have_value(title)


def typed_title_and_open_board_outlast_a_reload(team):
    page, _ = team.new_board("Zulu", "One")
    card(page, "One").click()
    page.get_by_label("Card title").press("End")
    page.keyboard.type(" more")
    until([page])
    page.reload()
    until([page], todo=["One more"])
    expect(page.locator("nav [aria-current=true]")).to_have_text("Zulu")


def rename_that_arrives_while_one_types_is_a_conflict(team):
    ann, board = team.new_board("Rename", "Date")
    bob = team.sign_in("bob", board=board)
    for page in (ann, bob):
        card(page, "Date").click()
    ann.get_by_label("Card title").fill("Mon")
    until([bob], todo=["Mon"])
    enter(bob.get_by_label("Card title"), "Friday")
    until([ann], todo=["Friday"])
    ann.keyboard.type("day")
    expect(ann.get_by_label("Card title")).to_have_value("Monday")
    for page in (ann, bob):
        expect(page.get_by_role("alert").get_by_role("button")).to_have_text(["Monday", "Friday"])


def enter_ends_a_title_and_escape_cancels_it(team):
    page, _ = team.new_board("Keys", "One")
    card(page, "One").click()
    for label, before in [("Board title", "Keys"), ("Card title", "One")]:
        field = page.get_by_label(label)
        field.press("End")
        page.keyboard.type("!\n")
        expect(field).not_to_be_focused()
        field.press("End")
        page.keyboard.type(" oops")
        page.keyboard.press("Escape")
        expect(field).to_have_value(f"{before}!")
    until([page], todo=["One!"])
    expect(page.locator("nav [aria-current=true]")).to_have_text("Keys!")


def double_click_makes_one_board_and_a_card_takes_the_place_of_the_next(team):
    page, _ = team.new_board("Drag", "One", "Two", "Three")
    card(page, "One").drag_to(card(page, "Two"))
    until([page], todo=["Two", "One", "Three"])
    card(page, "Three").drag_to(card(page, "One"))
    until([page], todo=["Two", "Three", "One"])
    page.get_by_role("button", name="New board").dblclick()
    expect(page.locator("nav [aria-current=true]")).to_have_text("Untitled")
    enter(page.get_by_label("Board title"), "Once")
    until([page])
    expect(page.locator("nav").get_by_role("button", name="Untitled")).to_have_count(0)


def two_tabs_keep_their_users(team):
    _, board = team.new_board("Tabs")
    context = team.context()
    tabs = [open_page(context, team.address + board, team.errors) for _ in range(2)]
    for tab in tabs:
        expect(tab.get_by_label("Your name")).to_be_visible()
    for tab, user in zip(tabs, ["cleo", "dan"]):
        until([sign_in_as(tab, user)])
    first, second = tabs
    first.reload()
    expect(first.locator("header b")).to_have_text("cleo")
    expect(first.get_by_label("Board title")).to_have_value("Tabs")
    first.get_by_role("switch").uncheck()
    enter(column(first, "To do").get_by_label("Add a card"), "Unsent")
    until([first], ON_DEVICE)
    first.on("dialog", lambda question: question.accept())
    first.get_by_role("button", name="Sign out").click()
    expect(first.get_by_label("Your name")).to_be_visible()
    while first.evaluate("async () => (await indexedDB.databases()).map((it) => it.name)") != ["board-dan"]:
        first.wait_for_timeout(50)
    expect(second.locator("header b")).to_have_text("dan")


def refusal_spares_the_typing_in_another_card(team):
    manager, board = team.new_board("Refusal", "Finish", "Describe", *[f"Filler {number}" for number in range(12)])
    member = team.sign_in("dan", "member", board, PHONE)
    card(member, "Finish").click()
    member.get_by_role("switch").uncheck()
    member.get_by_label("Column").select_option("done")
    card(member, "Describe").click()
    member.get_by_role("switch").evaluate("box => setTimeout(() => box.click(), 300)")
    text = "Thirty-six characters are typed here"
    member.get_by_label("Description").press_sequentially(text, delay=40)
    refusal = member.locator(".rejected")
    expect(refusal).to_contain_text("Your change of Finish was not saved.")
    column(member, "Done").scroll_into_view_if_needed()
    expect(refusal).to_be_in_viewport(ratio=1)
    card(manager, "Describe").click()
    for page in (member, manager):
        expect(page.get_by_label("Description")).to_contain_text(text)


def refused_description_is_listed_in_words(team):
    manager, board = team.new_board("Words", "Finished")
    card(manager, "Finished").click()
    manager.get_by_label("Description").press_sequentially("Shipped.")
    manager.get_by_label("Column").select_option("done")
    member = team.sign_in("dan", "member", board)
    until([member], Done=["Finished"])
    card(member, "Finished").click()
    member.get_by_role("switch").uncheck()
    member.get_by_label("Description").locator("p").click()
    member.keyboard.press("End")
    member.keyboard.type(" Not yet, I think.")
    member.get_by_role("switch").check()
    expect(member.locator(".rejected pre")).to_contain_text('"new": "Not yet, I think."')
    expect(member.get_by_label("Description")).not_to_contain_text("Not yet")
    member.get_by_role("button", name="Dismiss").click()
    until([member])


def phone_keeps_its_width_and_closes_the_editor(team):
    manager, board = team.new_board(LONG, LONG)
    phone = team.sign_in(LONG[:30], "member", board, PHONE)
    for page in (manager, phone):
        card(page, LONG).click()
    phone.get_by_role("switch").uncheck()
    for page, end in [(manager, "a"), (phone, "b")]:
        enter(page.get_by_label("Card title"), LONG + end)
    phone.get_by_label("Column").select_option("done")
    phone.get_by_role("switch").check()
    expect(phone.get_by_role("alert")).to_have_count(2)
    assert phone.evaluate("document.documentElement.scrollWidth") <= PHONE["width"]
    phone.get_by_role("button", name="Close").click()
    expect(phone.locator("aside")).to_have_count(0)


def page_says_that_no_node_answers(team):
    page, _ = team.new_board("Outage")
    until([page], SAVED)
    team.demo.process.terminate()
    team.demo.process.wait()
    newcomer = team.sign_in("eve")
    until([page, newcomer], "No connection")
    expect(newcomer.locator(".empty")).to_contain_text("once a server answers")


JOBS = [
    adds_moves_and_deletions_are_undone,
    typed_title_and_open_board_outlast_a_reload,
    rename_that_arrives_while_one_types_is_a_conflict,
    enter_ends_a_title_and_escape_cancels_it,
    double_click_makes_one_board_and_a_card_takes_the_place_of_the_next,
    two_tabs_keep_their_users,
    refusal_spares_the_typing_in_another_card,
    refused_description_is_listed_in_words,
    phone_keeps_its_width_and_closes_the_editor,
    page_says_that_no_node_answers,
]

with demo_with_site(sys.argv[1], int(sys.argv[2]), "examples/board/serve.js") as (demo, address), sync_playwright() as playwright:
    browser = launch(playwright)
    for job in JOBS:
        if job.__name__ in sys.argv[3:] or len(sys.argv) == 3:
            print(job.__name__, flush=True)
            team = Team(browser, demo, address)
            job(team)
            assert not team.errors, team.errors
            for context in team.contexts:
                context.close()
