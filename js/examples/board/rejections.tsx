/** The edits that will never sync: the backend has refused them, or their board was deleted first. */

import type { RejectedChange, RejectedEdit } from "dotted-client";
import { useClient, useRejected } from "dotted-client/react";
import type { ReactElement } from "react";

import { type Board, type Card, cardOf } from "./board.js";

/** Returns the titles of the cards that an edit has changed, or else that of its board. */
function subjectOf({ changes }: RejectedEdit, board: Board | undefined): string {
  const titleOf = ({ record, old, new: written }: RejectedChange): string[] => {
    // A refused card is not on the board.
    const card = (board && cardOf(board, record)) ?? ((written ?? old) as Partial<Card> | null | undefined);
    return card?.title ? [card.title] : [];
  };
  return [...new Set(changes.flatMap(titleOf))].join(", ") || board?.title || "Untitled";
}

export function Rejections({ boards }: { boards: Map<string, Board> }): ReactElement {
  const client = useClient();
  return (
    <div className="rejections">
      {useRejected(client).map((edit) => (
        <div key={`${edit.key} ${edit.id}`} role="alert" className="rejected">
          <span>
            Your change of <b>{subjectOf(edit, boards.get(edit.key))}</b> was not saved. {edit.reason}
          </span>
          <button onClick={() => void client?.dismissRejected(edit)}>Dismiss</button>
          <details>
            <summary>Your change</summary>
            <pre>{JSON.stringify(edit.changes, undefined, 1)}</pre>
          </details>
        </div>
      ))}
    </div>
  );
}
